package wire

// Headers of message keys, and of the experimental features of @vercel/queue.
const (
	// HeaderKey sets a message's key, by which ordered, fair and key-limited groups schedule deliveries.
	HeaderKey = "Tercet-Key"
	// HeaderConcurrencyKey sets a message key and enables coalescing: several waiting messages with that key are merged into one delivery.
	HeaderConcurrencyKey = "Vqs-Experimental-Concurrency-Key"
	// HeaderIfCoalesced is the number of merged (coalesced) messages that an acknowledgement covers. If more were merged, the request
	// fails; the response has their number in HeaderCoalesced and the error code in HeaderErrorCode.
	HeaderIfCoalesced = "Vqs-Experimental-If-Coalesced"
	HeaderCoalesced   = "Vqs-Experimental-Coalesced"
	HeaderErrorCode   = "Vqs-Error-Code"

	// HeaderHandoff asks to release a message without counting a failed delivery. In the response it says whether that happened.
	HeaderHandoff      = "Vqs-Experimental-Handoff"
	HeaderHandoffCount = "Vqs-Experimental-Handoff-Count"

	// HeaderHoldGroup asks for a new message to be leased to its publisher in the named group. HeaderHoldVisibility is the duration of that
	// lease.
	HeaderHoldGroup      = "Vqs-Hold-Consumer-Group"
	HeaderHoldVisibility = "Vqs-Hold-Visibility-Timeout-Seconds"
)

// SentHeld is the response to a publish that asks for its message to be leased to the publisher.
type SentHeld struct {
	MessageID string `json:"messageId"`
	Duplicate bool   `json:"duplicate,omitempty"`
	Hold      Hold   `json:"hold"`
}

// Hold is the outcome of a publisher's request to lease its own message.
type Hold struct {
	// Status is "held" if the message was leased to its publisher. Otherwise it gives the reason: duplicate, coalesced,
	// concurrency_limited, lost or error.
	Status            string `json:"status"`
	ConsumerGroup     string `json:"consumerGroup"`
	ReceiptHandle     string `json:"receiptHandle,omitempty"`
	DeliveryCount     uint32 `json:"deliveryCount,omitempty"`
	LeaseExpiresAt    string `json:"leaseExpiresAt,omitempty"`
	CreatedAt         string `json:"createdAt,omitempty"`
	ExpiresAt         string `json:"expiresAt,omitempty"`
	OriginalMessageID string `json:"originalMessageId,omitempty"`
}

// GroupKeys is the response to GET /v1/topics/{topic}/groups/{group}/keys.
type GroupKeys struct {
	// Total counts the keys that have unacknowledged messages.
	Total uint64 `json:"total"`
	// Blocked lists keys whose messages wait for another one, failing keys first. Busiest lists those with the most messages.
	Blocked []GroupKey `json:"blocked"`
	Busiest []GroupKey `json:"busiest"`
	// Partial is set if the group was too large to examine in full. Total is then an estimate, and the lists may miss keys.
	Partial bool `json:"partial,omitempty"`
}

// GroupKey describes one key of a group.
type GroupKey struct {
	Key string `json:"key"`
	// State is active, limited (it has as many leases as the group allows, or waits for the key rate) or failing (an ordered key waits for a retry).
	State string `json:"state"`
	// Ready, Inflight and Returned count the key's messages that are undelivered, leased, and waiting for redelivery.
	Ready    uint64 `json:"ready"`
	Inflight uint64 `json:"inflight"`
	Returned uint64 `json:"returned"`
	// MessageID identifies the key's oldest unacknowledged message, which OldestAt, DeliveryCount, NextAt and LastError also describe.
	MessageID     string `json:"messageId"`
	OldestAt      string `json:"oldestAt"`
	DeliveryCount uint32 `json:"deliveryCount"`
	NextAt        string `json:"nextAt,omitempty"`
	LastError     string `json:"lastError,omitempty"`
}
