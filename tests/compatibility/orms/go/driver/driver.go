// Package driver claims each argument with a recipe. See ../../../orms.rs.
package driver

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

var (
	Ctx = context.Background()
	URL = os.Getenv("DATABASE_URL")
)

// Run prints the outcome of each claim. The function runs it in a transaction.
func Run(process func(eventID string, processedAt *time.Time) (isNew bool, err error)) {
	for _, eventID := range os.Args[1:] {
		processedAt := new(time.Now())
		if eventID == "pending" {
			processedAt = nil
		}
		isNew, err := process(eventID, processedAt)
		if pgErr, ok := errors.AsType[*pgconn.PgError](err); ok {
			fmt.Println(pgErr.Code)
		} else if Must(isNew, err) {
			fmt.Println("processed")
		} else {
			fmt.Println("duplicate")
		}
	}
}

// Must ends the program after an error.
func Must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
