package main

import (
	"log"
	"shop/driver"
	"time"

	"gorm.io/driver/postgres"
	"gorm.io/gorm"
	"gorm.io/gorm/clause"
	"gorm.io/gorm/logger"
)

func main() {
	db := driver.Must(gorm.Open(postgres.Open(driver.URL), &gorm.Config{Logger: logger.Discard}))
	if err := db.AutoMigrate(&ProcessedEvent{}); err != nil {
		log.Fatal(err)
	}
	driver.Run(func(eventID string, processedAt *time.Time) (isNew bool, err error) {
		err = db.Transaction(func(tx *gorm.DB) error {
			if isNew, err = claim(tx, &ProcessedEvent{eventID, processedAt}); err != nil {
				return err
			}
			return tx.First(&ProcessedEvent{EventID: eventID}).Error
		})
		return isNew, err
	})
}

// RECIPE
