// Reads a number of records with sarama. compat/README.md describes its arguments and output.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"

	"github.com/IBM/sarama"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

type reader struct {
	left int
	done context.CancelFunc
}

func (*reader) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (*reader) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (r *reader) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for record := range claim.Messages() {
		session.MarkMessage(record, "")
		session.Commit()
		fmt.Printf("%d %s\n", record.Offset, record.Value)
		if r.left--; r.left == 0 {
			r.done()
			break
		}
	}
	return nil
}

func main() {
	count, err := strconv.Atoi(os.Args[5])
	check(err)
	config := sarama.NewConfig()
	config.Consumer.IsolationLevel = sarama.ReadCommitted
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	config.Consumer.Offsets.AutoCommit.Enable = false
	group, err := sarama.NewConsumerGroup(os.Args[1:2], os.Args[3], config)
	check(err)

	ctx, done := context.WithCancel(context.Background())
	defer done()
	handler := &reader{left: count, done: done}
	for ctx.Err() == nil {
		check(group.Consume(ctx, os.Args[2:3], handler))
	}
	check(group.Close())
}
