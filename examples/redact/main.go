// Removes the field "email" from each JSON object. A value that is no JSON object fails.
package main

import (
	"bytes"
	"encoding/json"

	"github.com/redpanda-data/redpanda/src/transform-sdk/go/transform"
)

func main() {
	transform.OnRecordWritten(redact)
}

func redact(event transform.WriteEvent, writer transform.RecordWriter) error {
	record := event.Record()
	if record.Value == nil { // A tombstone stays one.
		return writer.Write(record)
	}
	var fields map[string]any
	decoder := json.NewDecoder(bytes.NewReader(record.Value))
	decoder.UseNumber() // As float64, large ids would lose digits.
	if err := decoder.Decode(&fields); err != nil {
		return err
	}
	delete(fields, "email")
	value, err := json.Marshal(fields)
	if err != nil {
		return err
	}
	record.Value = value
	return writer.Write(record)
}
