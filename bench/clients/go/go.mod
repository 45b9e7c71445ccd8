module bench

go 1.27

require (
	github.com/nats-io/nats.go v1.56.0
	repl-broker/clients/go v0.0.0
)

require (
	github.com/golang-jwt/jwt/v5 v5.5.0 // indirect
	github.com/klauspost/compress v1.20.0 // indirect
	github.com/nats-io/nkeys v0.4.16 // indirect
	github.com/nats-io/nuid v1.0.1 // indirect
	golang.org/x/crypto v0.57.0 // indirect
	golang.org/x/sys v0.48.0 // indirect
)

replace repl-broker/clients/go => ../../../clients/go
