// Prints values until SIGTERM. Its arguments are the address, the CA file, the user, the name of the topic and
// group, and a mode: classic, consumer or pattern. The password is read from the input.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	roots, name, mode := x509.NewCertPool(), os.Args[4], os.Args[5]
	roots.AppendCertsFromPEM(must(os.ReadFile(os.Args[2])))
	options := []kgo.Opt{
		kgo.SeedBrokers(os.Args[1]),
		kgo.DialTLSConfig(&tls.Config{RootCAs: roots}),
		kgo.SASL(scram.Auth{User: os.Args[3], Pass: string(must(io.ReadAll(os.Stdin)))}.AsSha256Mechanism()),
		kgo.ConsumerGroup(name),
		kgo.ConsumeTopics(name),
		kgo.HeartbeatInterval(200 * time.Millisecond),
		kgo.BlockRebalanceOnPoll(),
		kgo.AutoCommitMarks(),
	}
	if mode != "classic" {
		options = append(options, kgo.ServerSideBalancer())
	}
	if mode == "pattern" {
		options = append(options, kgo.ConsumeRegex())
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	client := must(kgo.NewClient(options...))
	defer client.Close()
	for ctx.Err() == nil {
		for _, record := range client.PollFetches(ctx).Records() {
			fmt.Println(string(record.Value))
			client.MarkCommitRecords(record)
		}
		client.AllowRebalance()
	}
}
