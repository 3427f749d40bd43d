// Reads a number of records with franz-go. compat/README.md describes its arguments and output.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"

	"github.com/twmb/franz-go/pkg/kgo"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	count, err := strconv.Atoi(os.Args[5])
	check(err)
	options := []kgo.Opt{kgo.SeedBrokers(os.Args[1]), kgo.ConsumeTopics(os.Args[2]), kgo.ConsumerGroup(os.Args[3]),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.DisableAutoCommit()}
	if os.Args[4] == "consumer" {
		options = append(options, kgo.ServerSideBalancer(), kgo.Balancers(kgo.StickyBalancer()))
	}
	client, err := kgo.NewClient(options...)
	check(err)
	defer client.Close()

	ctx := context.Background()
	for count > 0 {
		fetches := client.PollRecords(ctx, 1)
		check(fetches.Err())
		for _, record := range fetches.Records() {
			check(client.CommitRecords(ctx, record))
			fmt.Printf("%d %s\n", record.Offset, record.Value)
			count--
		}
	}
}
