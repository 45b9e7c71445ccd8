package tools

// These imports keep `go mod tidy` from removing the pins.
import (
	_ "github.com/jackc/pgx/v5/stdlib"
	_ "github.com/standard-webhooks/standard-webhooks/libraries/go"
)
