// Package forward defines the requests that one region sends to another. Package server builds them and server/region sends
// them, so that neither has to import the other.
package forward

import (
	"context"
	"io"
	"net/http"
	"time"

	"tercet.dev/tercet/internal/errs"
)

// Headers of the publishes that regions send each other.
const (
	// HeaderCaller identifies the publisher to the home region. In a relocation each message has its own.
	HeaderCaller = "Tercet-Caller"
	// HeaderPublishID is a random ID from which messages without an idempotency key get one.
	HeaderPublishID = "Tercet-Publish-Id"
	// HeaderOrigin is the publish ID and position with which a relocated message was deferred.
	HeaderOrigin = "Tercet-Origin"
	// HeaderRelocation marks a publish of deferred messages. Its value is FirstRelocation or "true".
	HeaderRelocation = "Tercet-Relocation"
	// HeaderRetry marks a forward of which an earlier attempt may have been stored.
	HeaderRetry = "Tercet-Region-Retry"
	// HeaderAge is the time in milliseconds since a relocated message was published.
	HeaderAge = "Tercet-Age-Ms"
)

// FirstRelocation says that no earlier request can have stored the messages.
const FirstRelocation = "first"

// FromNeighbour reports whether a publish says that another region has forwarded or relocated it.
func FromNeighbour(h http.Header) bool { return h[HeaderCaller] != nil || h[HeaderRelocation] != nil }

// Repeated reports whether an earlier request of a neighbour may have stored the messages of a publish.
func Repeated(h http.Header) bool {
	return h[HeaderRetry] != nil || h[HeaderRelocation] != nil && h.Get(HeaderRelocation) != FirstRelocation
}

// BatchMax bounds the messages of one relocation request.
const BatchMax = 4096

// A Neighbour is another region.
type Neighbour interface {
	// Up reports whether one of its nodes is serving.
	Up() bool
	// Forward returns its response to a request, or nil if none of its nodes can serve it.
	Forward(ctx context.Context, p *Request) *Response
	// Outbox returns the local topic that holds the messages deferred for it.
	Outbox() string
	// CheckDeferral returns an error if a publisher's messages to one of its topics must not be stored in the outbox.
	CheckDeferral(ctx context.Context, caller, topic string) *errs.Error
	// Reserve counts messages that are about to be deferred against the outbox's quota.
	Reserve(ctx context.Context, a Amount) *errs.Error
	// CountDeferred adds messages that were stored in the outbox to the metrics.
	CountDeferred(messages int)
}

// Request is a publish, or a change of a lease, on its way to another region. It may be sent more than once, so every message in it
// must have an idempotency key, or Header a HeaderPublishID.
type Request struct {
	// Home is the region that the messages belong to.
	Home string
	// Path is the escaped path below /api/v3/topic/.
	Method, Path string
	Header       http.Header
	// The body is Buffered followed by Rest, which may be nil. Length is its size, or -1 if that is unknown.
	Buffered []byte
	Rest     io.Reader
	Length   int64

	// Uncertain is set once an attempt may have taken effect.
	Uncertain bool
	// Consumed is set once Rest has been read from, so that the request cannot be repeated. ReadErr is the error of that read.
	Consumed bool
	ReadErr  error
}

// Response is a neighbour's complete response.
type Response struct {
	Status int
	Header http.Header
	Body   []byte
}

// Envelope is what a deferred message needs besides its own fields.
type Envelope struct {
	Topic, Caller string
	// AllZones records a request for durability all.
	AllZones bool
	// Forwarding is how long ago the attempts to forward the message began. It counts towards the age, so that the message does not
	// outlive the idempotency key of a copy that one of them has stored. It is 0 if none can have.
	Forwarding time.Duration
}

// Amount is a number of outbox messages and their bytes, headers included.
type Amount struct{ Messages, Bytes int64 }

// StrictError refuses a message that cannot reach its home. source says what made its residency strict.
func StrictError(home, source string) *errs.Error {
	return errs.New(errs.RegionUnavailable, "region %s is unavailable, and %s has strict residency, so the message is not stored elsewhere", home, source)
}
