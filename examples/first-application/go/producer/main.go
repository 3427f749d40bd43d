// Producer writes an order for each of six customers, and exits with 1 if an order is not acknowledged.
package main

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

var orders = []struct{ customer, item string }{
	{"ada", "apples"}, {"bob", "bread"}, {"cleo", "cheese"}, {"dan", "dates"}, {"gus", "grapes"}, {"mia", "milk"},
}

func main() {
	if err := produce(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func produce(ctx context.Context) error {
	servers := cmp.Or(os.Getenv("MILENA_BOOTSTRAP_SERVERS"), "localhost:9092")
	client, err := kgo.NewClient(
		kgo.SeedBrokers(strings.Split(servers, ",")...),
		kgo.DefaultProduceTopic("orders"),
		// By default, the client retries without a time limit.
		kgo.RecordDeliveryTimeout(2*time.Minute),
	)
	if err != nil {
		return err
	}
	defer client.Close()

	var records []*kgo.Record
	for _, order := range orders {
		records = append(records, kgo.KeyStringRecord(order.customer, order.item))
	}
	if err := client.ProduceSync(ctx, records...).FirstErr(); err != nil {
		return fmt.Errorf("an order was not acknowledged: %w", err)
	}

	for _, record := range records {
		fmt.Printf("wrote %s to partition %d at offset %d\n", record.Key, record.Partition, record.Offset)
	}
	return nil
}
