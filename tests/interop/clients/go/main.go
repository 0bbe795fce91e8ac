// The scenario of tests/interop/test_transactions.py with franz-go.
// Its arguments are the address, the CA file, the user and the topic. The password is read from the input.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"os"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func main() {
	ctx, roots, topic := context.Background(), x509.NewCertPool(), os.Args[4]
	roots.AppendCertsFromPEM(must(os.ReadFile(os.Args[2])))
	options := []kgo.Opt{
		kgo.SeedBrokers(os.Args[1]),
		kgo.DialTLSConfig(&tls.Config{RootCAs: roots}),
		kgo.SASL(scram.Auth{User: os.Args[3], Pass: string(must(io.ReadAll(os.Stdin)))}.AsSha256Mechanism()),
		kgo.TransactionalID(topic),
		kgo.DefaultProduceTopic(topic),
	}
	begin := func(client *kgo.Client, value string) *kgo.Client {
		check(client.BeginTransaction())
		check(client.ProduceSync(ctx, kgo.StringRecord(value)).FirstErr())
		return client
	}
	zombie := must(kgo.NewClient(options...))
	check(begin(zombie, "first").EndTransaction(ctx, kgo.TryCommit))
	check(begin(zombie, "aborted").EndTransaction(ctx, kgo.TryAbort))
	begin(zombie, "zombie")
	check(begin(must(kgo.NewClient(options...)), "second").EndTransaction(ctx, kgo.TryCommit))
	fmt.Println(zombie.EndTransaction(ctx, kgo.TryCommit))
}
