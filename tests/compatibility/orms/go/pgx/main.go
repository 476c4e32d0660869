package main

import (
	"context"
	"shop/driver"
	"time"

	"github.com/jackc/pgx/v5"
)

func main() {
	conn := driver.Must(pgx.Connect(driver.Ctx, driver.URL))
	driver.Run(func(eventID string, processedAt *time.Time) (isNew bool, err error) {
		err = pgx.BeginFunc(driver.Ctx, conn, func(tx pgx.Tx) error {
			isNew, err = claim(driver.Ctx, tx, eventID, processedAt)
			return err
		})
		return isNew, err
	})
}

// RECIPE
