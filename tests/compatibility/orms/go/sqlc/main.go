package main

import (
	"context"
	"shop/driver"
	"shop/sqlc/db"
	"time"

	"github.com/jackc/pgx/v5"
)

func main() {
	conn := driver.Must(pgx.Connect(driver.Ctx, driver.URL))
	driver.Run(func(eventID string, processedAt *time.Time) (isNew bool, err error) {
		event := db.InsertEventParams{EventID: eventID}
		if processedAt != nil {
			event.ProcessedAt.Time, event.ProcessedAt.Valid = *processedAt, true
		}
		err = pgx.BeginFunc(driver.Ctx, conn, func(tx pgx.Tx) error {
			isNew, err = claim(driver.Ctx, tx, event)
			return err
		})
		return isNew, err
	})
}

// RECIPE
