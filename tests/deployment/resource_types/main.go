// Decodes one manifest from standard input into its project's own type, and fails on any unknown field.
package main

import (
	"io"
	"log"
	"os"

	certmanager "github.com/cert-manager/cert-manager/pkg/apis/certmanager/v1"
	monitoring "github.com/prometheus-operator/prometheus-operator/pkg/apis/monitoring/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
)

func main() {
	scheme := runtime.NewScheme()
	check(certmanager.AddToScheme(scheme))
	check(monitoring.AddToScheme(scheme))
	manifest, err := io.ReadAll(os.Stdin)
	check(err)
	decoder := serializer.NewCodecFactory(scheme, serializer.EnableStrict).UniversalDeserializer()
	_, _, err = decoder.Decode(manifest, nil, nil)
	check(err)
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
