// franz-go over TLS. README.md in the compat folder describes the arguments.
package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// authentication returns the options that identify the client.
func authentication(mechanism, user, secret string) []kgo.Opt {
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(must(os.ReadFile("ca.crt")))
	if mechanism == "TLS" {
		config.Certificates = []tls.Certificate{must(tls.LoadX509KeyPair("carol.crt", "ec.key"))}
		return []kgo.Opt{kgo.DialTLSConfig(config)}
	}
	mechanisms := map[string]sasl.Mechanism{
		"PLAIN":         plain.Auth{User: user, Pass: secret}.AsMechanism(),
		"SCRAM-SHA-256": scram.Auth{User: user, Pass: secret}.AsSha256Mechanism(),
		"SCRAM-SHA-512": scram.Auth{User: user, Pass: secret}.AsSha512Mechanism(),
		"OAUTHBEARER":   oauth.Auth{Token: secret}.AsMechanism(),
	}
	return []kgo.Opt{kgo.DialTLSConfig(config), kgo.SASL(mechanisms[mechanism])}
}

func main() {
	bootstrap, name, ctx := os.Args[1], os.Args[2], context.Background()
	options := append(authentication(name, os.Args[3], os.Args[4]), kgo.SeedBrokers(bootstrap),
		kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.ConsumerGroup(name), kgo.ConsumeTopics(name))
	client := must(kgo.NewClient(options...))
	defer client.Close()

	values := bytes.Fields(must(os.ReadFile("values.txt")))
	for _, value := range values {
		check(client.ProduceSync(ctx, &kgo.Record{Topic: name, Value: value}).FirstErr())
	}
	for consumed := 0; consumed < len(values); {
		fetches := client.PollFetches(ctx)
		check(fetches.Err())
		fetches.EachRecord(func(record *kgo.Record) { fmt.Printf("%s\n", record.Value) })
		consumed += fetches.NumRecords()
	}
	check(client.CommitUncommittedOffsets(ctx))
}
