package request

import (
	"net/http"

	"tercet.dev/tercet/internal/errs"
)

// Op is the kind of a request, as a label in metrics and logs.
type Op uint8

const (
	OpOther Op = iota
	OpSend
	OpBatch
	OpReceive
	OpReceiveWait
	OpReceiveID
	OpPeek
	OpAcknowledge
	OpExtend
	OpAdmin
	OpHealth
	OpCount
)

var opNames = [OpCount]string{
	OpOther:       "other",
	OpSend:        "send",
	OpBatch:       "batch",
	OpReceive:     "receive",
	OpReceiveWait: "receive_wait",
	OpReceiveID:   "receive_by_id",
	OpPeek:        "peek",
	OpAcknowledge: "acknowledge",
	OpExtend:      "extend",
	OpAdmin:       "admin",
	OpHealth:      "health",
}

func (o Op) String() string { return opNames[o] }

// Publishes reports whether the operation is a send or a batch.
func (o Op) Publishes() bool { return o == OpSend || o == OpBatch }

// Outcome is how a request ended, as a label in metrics and logs.
type Outcome uint8

const (
	OutcomeOK Outcome = iota
	// OutcomeRefused means that the request was invalid or not allowed.
	OutcomeRefused
	// OutcomeThrottled means that a limit was reached. The request had no effect.
	OutcomeThrottled
	// OutcomeUnavailable means that the node could not serve, for a reason other than load. The request had no effect.
	OutcomeUnavailable
	// OutcomeUnknown means that the request may have taken effect.
	OutcomeUnknown
	// OutcomeGone means that the response could not be written completely, or that the client left a long poll.
	OutcomeGone
	OutcomeCount
)

var outcomeNames = [OutcomeCount]string{
	OutcomeOK:          "ok",
	OutcomeRefused:     "refused",
	OutcomeThrottled:   "throttled",
	OutcomeUnavailable: "unavailable",
	OutcomeUnknown:     "unknown",
	OutcomeGone:        "gone",
}

func outcomeOf(e *errs.Error, status int) Outcome {
	info := e.Code.Info()
	switch {
	case info.Outcome == errs.Unknown:
		return OutcomeUnknown
	case info.Status == http.StatusServiceUnavailable:
		return OutcomeUnavailable
	case status == http.StatusTooManyRequests:
		return OutcomeThrottled
	}
	return OutcomeRefused
}

func (o Outcome) String() string { return outcomeNames[o] }
