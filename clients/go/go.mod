module repl-broker/clients/go

go 1.27

require github.com/golang-jwt/jwt/v5 v5.5.0
