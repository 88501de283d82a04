package wire

const (
	// HeaderSnooze is "1" on a release that is no failure: it uses up no delivery, and does not raise the backoff.
	HeaderSnooze = "Tercet-Snooze"
	// HeaderAttempt is on the deliveries of a redriven message. It counts those since the redrive, without handoffs.
	HeaderAttempt = "Tercet-Attempt"
	// HeaderDuplicates, on the response to a batch in the compact framing, lists the positions of its duplicates,
	// from 0 and separated by commas.
	HeaderDuplicates = "Tercet-Duplicates"
)

// Cancel is the body of POST /v1/topics/{topic}/groups/{group}/cancel.
type Cancel struct {
	MessageIDs []string `json:"messageIds"`
	DryRun     bool     `json:"dryRun,omitempty"`
}

// Cancelled is the response to it. Count leaves out the messages that the group had finished with, or does not have yet.
type Cancelled struct {
	Count  int  `json:"count"`
	DryRun bool `json:"dryRun"`
}
