// Reads a number of records with kafka-go. compat/README.md describes its arguments and output.
package main

import (
	"bytes"
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"time"

	"github.com/segmentio/kafka-go"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// kafka-go returns transaction markers as if they were records. Their keys have a version and a type, of two bytes each.
func isMarker(record kafka.Message) bool {
	return len(record.Key) == 4 && bytes.HasPrefix(record.Key, []byte{0, 0, 0})
}

func main() {
	count, err := strconv.Atoi(os.Args[5])
	check(err)
	reader := kafka.NewReader(kafka.ReaderConfig{Brokers: os.Args[1:2], Topic: os.Args[2], GroupID: os.Args[3],
		IsolationLevel: kafka.ReadCommitted, MaxWait: 2 * time.Second, ErrorLogger: log.Default()})

	ctx := context.Background()
	for count > 0 {
		record, err := reader.ReadMessage(ctx)
		check(err)
		if !isMarker(record) {
			fmt.Printf("%d %s\n", record.Offset, record.Value)
			count--
		}
	}
	check(reader.Close())
}
