package request

import (
	"net/http"

	"tercet.dev/tercet/internal/errs"
)

// Op is what a request asks for, as metrics and the log name it.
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

// Publishes reports whether decision 27 rules the status of refusals.
func (o Op) Publishes() bool { return o == OpSend || o == OpBatch }

// Outcome is how a request ended, as metrics name it.
type Outcome uint8

const (
	OutcomeOK Outcome = iota
	// OutcomeRefused: the client has to change something.
	OutcomeRefused
	// OutcomeThrottled: not now; nothing happened.
	OutcomeThrottled
	// OutcomeUnavailable: not now, and not because of load; nothing happened.
	OutcomeUnavailable
	// OutcomeUnknown: it may have happened.
	OutcomeUnknown
	// OutcomeGone: the client hung up.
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
