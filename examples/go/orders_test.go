package orders

import (
	"encoding/json"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
)

func startMilena(t *testing.T) []string {
	milena := exec.Command("milena", "start", "--ephemeral")
	milena.Stderr = t.Output()
	stdout, err := milena.StdoutPipe()
	check(t, err)
	check(t, milena.Start())
	t.Cleanup(func() {
		check(t, milena.Process.Signal(os.Interrupt))
		check(t, milena.Wait())
	})
	var addresses struct {
		Servers string `json:"bootstrap_servers"`
	}
	check(t, json.NewDecoder(stdout).Decode(&addresses))
	return strings.Split(addresses.Servers, ",")
}

func TestWritesAnOrder(t *testing.T) {
	client, err := kgo.NewClient(kgo.SeedBrokers(startMilena(t)...), kgo.AllowAutoTopicCreation())
	check(t, err)
	defer client.Close()
	written, err := client.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Value: []byte("apples")}).First()
	check(t, err)
	if written.Offset != 0 {
		t.Errorf("offset %d, want 0", written.Offset)
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
