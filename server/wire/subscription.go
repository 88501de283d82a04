package wire

import "tercet.dev/tercet/internal/settings"

// Types of subscriptions: what a push looks like.
const (
	// PushV2Beta is a CloudEvent in binary mode that carries the message where it fits.
	PushV2Beta = "queue/v2beta"
	// PushV1Beta is a CloudEvent in structured mode that names the message and never carries it.
	PushV1Beta = "queue/v1beta"
)

// Subscription is the document of /v1/subscriptions: who is sent which messages by HTTP. A number that is not given
// means its default; answers have them all.
type Subscription struct {
	// ID is made from topic, group and deployment; it is not sent.
	ID string `json:"id,omitempty"`
	// Topic is a topic's name, or a prefix of names followed by one *.
	Topic         string `json:"topic"`
	ConsumerGroup string `json:"consumerGroup"`
	URL           string `json:"url"`
	// DeploymentID restricts the subscription to one deployment's messages. Without one it gets all that no other
	// subscription of the group claims.
	DeploymentID string `json:"deploymentId,omitempty"`
	// Type is queue/v2beta (default) or queue/v1beta.
	Type string `json:"type,omitempty"`
	// RetryAfterSeconds is how long after a failed delivery the next one comes (default 60).
	RetryAfterSeconds *int64 `json:"retryAfterSeconds,omitempty"`
	// InitialDelaySeconds holds messages back after they were published, and all of them after the subscription
	// was created or changed (default 0).
	InitialDelaySeconds *int64 `json:"initialDelaySeconds,omitempty"`
	// MaxConcurrency bounds the messages in flight in each topic (default: no bound).
	MaxConcurrency *int64 `json:"maxConcurrency,omitempty"`
	// Ordered, Fair and KeyConcurrency are the group's settings of those names (default: none).
	Ordered        bool   `json:"ordered,omitempty"`
	Fair           bool   `json:"fair,omitempty"`
	KeyConcurrency *int64 `json:"keyConcurrency,omitempty"`
	// MaxDeliveries bounds the deliveries of a message (default: no bound).
	MaxDeliveries *int64 `json:"maxDeliveries,omitempty"`
	// Park keeps what was delivered that often for people to look at, instead of losing it.
	Park bool `json:"park,omitempty"`
	// ParkedRetentionSeconds is how long it is kept at least (default: as long as any message).
	ParkedRetentionSeconds *int64 `json:"parkedRetentionSeconds,omitempty"`
	// Extra holds the group settings that have no field. In the API they are members like the others, but encoding/json skips them:
	// JSON methods would take over every struct that embeds a Subscription.
	Extra settings.Extra `json:"-"`
	// InlineBytesMax is the size up to which a message travels with its push (default 262144; 0: never).
	InlineBytesMax *int64 `json:"inlineBytesMax,omitempty"`
	// BatchSize, 1 to 100, makes each request a CloudEvents batch of at most this many messages, which its response settles (default: no batches).
	BatchSize *int64 `json:"batchSize,omitempty"`
	// LeaseSeconds is the lease that a push begins with (default 60).
	LeaseSeconds *int64 `json:"leaseSeconds,omitempty"`
	// TimeoutSeconds is how long an answer is waited for (default 1800).
	TimeoutSeconds *int64 `json:"timeoutSeconds,omitempty"`
	// Paused holds all pushes back.
	Paused bool `json:"paused,omitempty"`
	// Source names what manages the subscription; `tercet apply --prune` deletes only what has its own.
	Source string `json:"source,omitempty"`

	// Secret signs the pushes ("whsec_…"). Without one, a new subscription gets a random secret and a changed one
	// keeps its own. It is shown in the answer that made it and never again.
	Secret string `json:"secret,omitempty"`
	// BearerToken is sent in the Authorization header. Never shown.
	BearerToken string `json:"bearerToken,omitempty"`
	// ClientCertificate and ClientKey (PEM) are presented to the endpoint. The key is never shown.
	ClientCertificate string `json:"clientCertificate,omitempty"`
	ClientKey         string `json:"clientKey,omitempty"`
	// CACertificate (PEM) is whom the endpoint's certificate is checked against instead of the system's.
	CACertificate string `json:"caCertificate,omitempty"`

	// Change is what a POST has done, or with ?dryRun=true would do: created, changed or unchanged.
	Change string `json:"change,omitempty"`
	// HasBearerToken, CreatedAt, ChangedAt, Revision and State are set in answers only.
	HasBearerToken bool   `json:"hasBearerToken,omitempty"`
	CreatedAt      string `json:"createdAt,omitempty"`
	ChangedAt      string `json:"changedAt,omitempty"`
	Revision       uint64 `json:"revision,omitempty"`
	// State is missing where the leader could not be asked.
	State *SubscriptionState `json:"state,omitempty"`
}

// SubscriptionState is what the leader knows of a subscription since it leads.
type SubscriptionState struct {
	// State is active, paused, throttled (the endpoint asked for a pause), failing (the breaker is open, or recent requests have
	// failed) or blocked (a limit stops it, which BlockedReason names).
	State         string `json:"state"`
	BlockedReason string `json:"blockedReason,omitempty"`
	// Breaker is closed, open or probing; OpenSince and NextProbe belong to one that is not closed.
	Breaker   string `json:"breaker"`
	OpenSince string `json:"openSince,omitempty"`
	NextProbe string `json:"nextProbe,omitempty"`
	// Inflight counts requests that run, Limit is how many may at the moment. Stalled counts those beside them that have had no answer when
	// the lease of their message was over.
	Inflight int `json:"inflight"`
	Limit    int `json:"limit"`
	Stalled  int `json:"stalled"`
	// Topics are the topics the subscription is sent messages of.
	Topics int `json:"topics"`
	// Requests counts the finished requests, each of which has Succeeded or Failed.
	Requests  uint64 `json:"requests"`
	Succeeded uint64 `json:"succeeded"`
	Failed    uint64 `json:"failed"`
	// RecentRequests counts the latest results, up to 50, and RecentFailed the failures among them.
	RecentRequests int `json:"recentRequests,omitempty"`
	RecentFailed   int `json:"recentFailed,omitempty"`
	// LastError is the newest failure.
	LastError   string `json:"lastError,omitempty"`
	LastErrorAt string `json:"lastErrorAt,omitempty"`
	LastPushAt  string `json:"lastPushAt,omitempty"`
	// OldestPushAt is when the oldest request was made that still waits for its answer.
	OldestPushAt string `json:"oldestPushAt,omitempty"`
	// RecentErrors is a pointer so that SubscriptionState stays comparable.
	RecentErrors *PushErrors `json:"recentErrors,omitempty"`
}

// PushErrors are the latest distinct errors of an endpoint, newest first.
type PushErrors []PushError

// PushError says how often an error occurred, and when it last did.
type PushError struct {
	Error string `json:"error"`
	At    string `json:"at"`
	Count uint64 `json:"count"`
}

// Subscriptions is the answer to GET /v1/subscriptions.
type Subscriptions struct {
	Subscriptions []Subscription `json:"subscriptions"`
	// Next is the id to ask on after; empty at the end.
	Next string `json:"next,omitempty"`
}

// RotateSecret is the request of POST /v1/subscriptions/{id}/secret.
type RotateSecret struct {
	// Secret is the new one; a random one is made when it is empty.
	Secret string `json:"secret,omitempty"`
	// OverlapSeconds is how long pushes are signed with the old secret as well (default 86400).
	OverlapSeconds *int64 `json:"overlapSeconds,omitempty"`
}

// DeploymentDrain is the answer to GET /v1/deployments/{deployment}/drain: what of a deployment is left.
type DeploymentDrain struct {
	DeploymentID string `json:"deploymentId"`
	// Drained is set when nothing is left.
	Drained bool         `json:"drained"`
	Groups  []DrainGroup `json:"groups"`
}

// DrainGroup is what one group has not done of a deployment's messages.
type DrainGroup struct {
	SubscriptionID string `json:"subscriptionId"`
	Topic          string `json:"topic"`
	ConsumerGroup  string `json:"consumerGroup"`
	// Delayed counts messages that are not visible yet, Ready those never delivered, Unsettled those delivered and not acknowledged.
	Delayed   uint64 `json:"delayed"`
	Ready     uint64 `json:"ready"`
	Unsettled uint64 `json:"unsettled"`
}
