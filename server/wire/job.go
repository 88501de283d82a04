package wire

const (
	// HeaderSnooze is "1" on a release that is no failure: it uses up no delivery, and does not raise the backoff.
	HeaderSnooze = "Tercet-Snooze"
	// SnoozeKey, as its value, pauses the message's key too.
	SnoozeKey = "key"
	// KeyNotSnoozed is the warning for such a snooze that has paused no key.
	KeyNotSnoozed = "only the message is snoozed: pausing its key needs a message key, and a group with fair, ordered, keyConcurrency, keyRate or priorities"
	// HeaderInterrupted is "1" on the release of a delivery that its worker's stop has ended.
	HeaderInterrupted = "Tercet-Interrupted"
	// HeaderReceiveAhead is "1" on a response after which a worker may receive ahead, and on the receive that does so.
	HeaderReceiveAhead = "Tercet-Receive-Ahead"
	// HeaderUnstarted is "1" on the release of messages that were received ahead, and that no handler has seen.
	HeaderUnstarted = "Tercet-Unstarted"
	// HeaderRunAlone marks the delivery of a suspect: a message that may be what kills its workers.
	HeaderRunAlone = "Tercet-Run-Alone"
	// HeaderExpiredLeases counts a delivered message's leases that have run out since its handler last returned.
	HeaderExpiredLeases = "Tercet-Expired-Leases"
	// HeaderWorkerGroups lists a worker's other groups of the topic that name no start, separated by commas. A receive that
	// creates its own group also creates those.
	HeaderWorkerGroups = "Tercet-Worker-Groups"
	// HeaderConfirmsSuspects is "1" on the receive of a worker that extends a suspect's lease before it starts the handler.
	HeaderConfirmsSuspects = "Tercet-Confirms-Suspects"
	// HeaderAttempt is on the deliveries of a redriven message. It counts those since the redrive, without handoffs.
	HeaderAttempt = "Tercet-Attempt"
	// HeaderBatchMax, on the response to a batch in the compact framing, is the number of messages that the next may have.
	HeaderBatchMax = "Tercet-Batch-Max"
	// HeaderDuplicates, on the response to a batch in the compact framing, lists the positions of its duplicates,
	// from 0 and separated by commas.
	HeaderDuplicates = "Tercet-Duplicates"
)

// Cancel is the body of POST /v1/topics/{topic}/groups/{group}/cancel. It has either MessageIDs or Key.
type Cancel struct {
	MessageIDs []string `json:"messageIds,omitempty"`
	Key        string   `json:"key,omitempty"`
	DryRun     bool     `json:"dryRun,omitempty"`
	// After is the Next of the previous step for the key.
	After string `json:"after,omitempty"`
}

// Cancelled is the response to it. Count leaves out the messages that the group had finished with.
type Cancelled struct {
	Count  int  `json:"count"`
	DryRun bool `json:"dryRun"`
	// Next is set if the key needs another step.
	Next string `json:"next,omitempty"`
}
