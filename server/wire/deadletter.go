package wire

import (
	"encoding/json"
	"time"
)

const (
	// HeaderReject is "1" on a release, or on the response to a push, whose error is final.
	HeaderReject = "Tercet-Reject"
	// HeaderRejected, in the response to such a release, counts the messages that it has left as dead letters.
	// The others were released as usual.
	HeaderRejected = "Tercet-Rejected"
	// HeaderDeadLetter marks a DeadLetterNotice, and is the dead letter's message ID.
	// A message with this header causes no notice itself.
	HeaderDeadLetter = "tercet-dead-letter"
)

// DeadLetterNotice is the message that a group's deadLetterTopic gets for each new dead letter.
type DeadLetterNotice struct {
	Topic     string `json:"topic"`
	Group     string `json:"group"`
	MessageID string `json:"messageId"`
	// Key is the message key, if the message has one.
	Key string `json:"key,omitempty"`
	// Reason and Error are ParkedMessage.Reason and LastError.
	Reason      string    `json:"reason"`
	Error       string    `json:"error"`
	Deliveries  uint32    `json:"deliveries"`
	ParkedAt    time.Time `json:"parkedAt"`
	ContentType string    `json:"contentType"`
	// Bytes is the size of the message's body.
	Bytes int64 `json:"bytes"`
	// Payload is a JSON body, or a text body as a JSON string. PayloadBase64 is any other body.
	// Both are omitted for a body above 64 KiB, or if the notice would exceed its topic's messageBytesMax.
	Payload       json.RawMessage `json:"payload,omitempty"`
	PayloadBase64 []byte          `json:"payloadBase64,omitempty"`
}
