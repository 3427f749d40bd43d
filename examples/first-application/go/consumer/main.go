// Consumer prints orders as a member of the group "billing", until Ctrl-C or SIGTERM.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"

	"github.com/twmb/franz-go/pkg/kgo"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	servers := cmp.Or(os.Getenv("MILENA_BOOTSTRAP_SERVERS"), "localhost:9092")
	client, err := kgo.NewClient(
		kgo.SeedBrokers(strings.Split(servers, ",")...),
		kgo.ConsumeTopics("orders"),
		kgo.ConsumerGroup("billing"),
		kgo.ServerSideBalancer(),
		// Only the records that MarkCommitRecords has marked as processed are committed.
		kgo.AutoCommitMarks(),
		// No partition is revoked between a poll and AllowRebalance, while its records are being processed.
		kgo.BlockRebalanceOnPoll(),
		kgo.OnPartitionsAssigned(assigned),
		kgo.OnPartitionsRevoked(revoked),
		kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelWarn, nil)),
	)
	if err != nil {
		log.Fatal(err)
	}
	// This leaves the group, which revokes the partitions and so commits the offsets.
	defer client.CloseAllowingRebalance()

	for ctx.Err() == nil {
		fetches := client.PollFetches(ctx)
		for _, failure := range fetches.Errors() {
			if !errors.Is(failure.Err, context.Canceled) {
				log.Print(failure.Err)
			}
		}
		for record := range fetches.RecordsAll() {
			process(record)
			client.MarkCommitRecords(record)
		}
		client.AllowRebalance()
	}
}

func process(order *kgo.Record) {
	fmt.Printf("partition %d offset %d: %s ordered %s\n", order.Partition, order.Offset, order.Key, order.Value)
}

func assigned(_ context.Context, _ *kgo.Client, partitions map[string][]int32) {
	report("assigned", partitions["orders"])
}

// revoked replaces the client's default callback, so it must commit as that one does.
func revoked(ctx context.Context, client *kgo.Client, partitions map[string][]int32) {
	if err := client.CommitMarkedOffsets(ctx); err != nil {
		log.Printf("the offsets were not committed: %v", err)
	}
	report("revoked", partitions["orders"])
}

func report(change string, partitions []int32) {
	if len(partitions) > 0 {
		slices.Sort(partitions)
		fmt.Println(change, strings.ReplaceAll(fmt.Sprint(partitions), " ", ", "))
	}
}
