// A franz-go member of a share group. compat/README.md describes its arguments and output.
package main

import (
	"context"
	"encoding/json"
	"log"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

type event map[string]any

func emit(e event) {
	if err := json.NewEncoder(os.Stdout).Encode(e); err != nil {
		log.Fatal(err)
	}
}

// results records for each partition whether all its acknowledgements have succeeded.
type results struct {
	mutex     sync.Mutex
	succeeded map[int32]bool
}

func (r *results) add(_ *kgo.Client, acks kgo.ShareAckResults) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	for _, ack := range acks {
		earlier, seen := r.succeeded[ack.Partition]
		r.succeeded[ack.Partition] = ack.Err == nil && (earlier || !seen)
	}
}

func (r *results) take() map[int32]bool {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	taken := r.succeeded
	r.succeeded = map[int32]bool{}
	return taken
}

// process acknowledges the records, and returns the accepted offsets of each partition.
func process(records []*kgo.Record) map[int32][]int64 {
	accepted := map[int32][]int64{}
	for _, record := range records {
		released := record.Offset%7 == 0 && record.DeliveryCount() == 1
		emit(event{
			"name": "record_data", "partition": record.Partition, "offset": record.Offset,
			"value": string(record.Value), "released": released,
		})
		time.Sleep(5 * time.Millisecond)
		if released {
			record.Ack(kgo.AckRelease)
		} else {
			record.Ack(kgo.AckAccept)
			accepted[record.Partition] = append(accepted[record.Partition], record.Offset)
		}
	}
	return accepted
}

func main() {
	bootstrap, topic := os.Args[1], os.Args[2]
	acks := results{succeeded: map[int32]bool{}}
	client, err := kgo.NewClient(
		kgo.SeedBrokers(strings.Split(bootstrap, ",")...),
		kgo.ShareGroup(topic),
		kgo.ConsumeTopics(topic),
		kgo.ShareMaxRecords(8),
		kgo.ShareMaxRecordsStrict(),
		kgo.ShareAckCallback(acks.add),
		kgo.FetchMaxWait(500*time.Millisecond),
		kgo.MetadataMinAge(500*time.Millisecond),
		kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelInfo, nil)),
	)
	if err != nil {
		log.Fatal(err)
	}
	for {
		fetches := client.PollFetches(context.Background())
		fetches.EachError(func(_ string, partition int32, err error) { log.Printf("partition %d: %v", partition, err) })
		accepted := process(fetches.Records())
		if err := client.FlushAcks(context.Background()); err != nil {
			log.Fatal(err)
		}
		for partition, success := range acks.take() {
			partitions := []event{{"partition": partition, "offsets": accepted[partition]}}
			emit(event{"name": "offsets_acknowledged", "success": success, "partitions": partitions})
		}
	}
}
