// Prints a topic's first values. Its arguments are the address, the CA file, the user, the topic, the isolation
// level, the bytes of a fetch, and the number of values. The password is read from the input.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"os"
	"strconv"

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
	roots, isolation := x509.NewCertPool(), kgo.ReadUncommitted()
	roots.AppendCertsFromPEM(must(os.ReadFile(os.Args[2])))
	if os.Args[5] == "read_committed" {
		isolation = kgo.ReadCommitted()
	}
	client := must(kgo.NewClient(
		kgo.SeedBrokers(os.Args[1]),
		kgo.DialTLSConfig(&tls.Config{RootCAs: roots}),
		kgo.SASL(scram.Auth{User: os.Args[3], Pass: string(must(io.ReadAll(os.Stdin)))}.AsSha256Mechanism()),
		kgo.ConsumeTopics(os.Args[4]),
		kgo.FetchIsolationLevel(isolation),
		kgo.FetchMaxPartitionBytes(int32(must(strconv.Atoi(os.Args[6])))),
	))
	defer client.Close()
	for left := must(strconv.Atoi(os.Args[7])); left > 0; {
		fetches := client.PollFetches(context.Background())
		for _, record := range must(fetches, fetches.Err()).Records() {
			fmt.Println(string(record.Value))
			left--
		}
	}
}
