// Drives the schema registry with franz-go's pkg/sr. Each step asks another node.
// Arguments: CA USER SUBJECT URL URL URL. The password comes on standard input.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"io"
	"os"

	"github.com/twmb/franz-go/pkg/sr"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func code(err error) int {
	if refusal, ok := errors.AsType[*sr.ResponseError](err); ok {
		return refusal.ErrorCode
	}
	return 0
}

func main() {
	user, subject, password := os.Args[2], os.Args[3], string(must(io.ReadAll(os.Stdin)))
	trusted := x509.NewCertPool()
	trusted.AppendCertsFromPEM(must(os.ReadFile(os.Args[1])))
	node := func(number int, password string) *sr.Client {
		secure := sr.DialTLSConfig(&tls.Config{RootCAs: trusted})
		return must(sr.NewClient(sr.URLs(os.Args[4+number]), sr.BasicAuth(user, password), secure))
	}
	a, b, c, ctx := node(0, password), node(1, password), node(2, password), context.Background()
	order := sr.Schema{Schema: `{"type":"record","name":"Go","fields":[{"name":"id","type":"int"}]}`}
	other := sr.Schema{Schema: `{"type":"record","name":"Go","fields":[{"name":"no","type":"int"}]}`}

	made := must(a.CreateSchema(ctx, subject, order))
	seen := map[string]any{"id": made.ID, "version": made.Version}
	seen["schema"] = must(b.SchemaByID(ctx, made.ID)).Schema
	seen["found"] = must(c.LookupSchema(ctx, subject, order)).ID
	seen["compatible"] = must(b.CheckCompatibility(ctx, subject, -1, other)).Is
	_, err := c.CreateSchema(ctx, subject, other)
	seen["incompatible"] = code(err)
	seen["level"] = a.SetCompatibility(ctx, sr.SetCompatibility{Level: sr.CompatNone}, subject)[0].Level.String()
	seen["second"] = must(b.CreateSchema(ctx, subject, other)).Version
	seen["deleted"] = must(c.DeleteSubject(ctx, subject, sr.SoftDelete))
	_, err = a.SchemaByVersion(ctx, subject, -1)
	seen["gone"] = code(err)
	_, err = node(0, "wrong").Subjects(ctx)
	seen["stranger"] = code(err)
	if err := json.NewEncoder(os.Stdout).Encode(seen); err != nil {
		panic(err)
	}
}
