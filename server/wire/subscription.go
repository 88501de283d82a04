package wire

import (
	"slices"

	"tercet.dev/tercet/engine/settings"
)

// Subscription types, which select the format of a push.
const (
	// PushV2Beta is a binary-mode CloudEvent that includes the message if it is small enough.
	PushV2Beta = "queue/v2beta"
	// PushV1Beta is a structured-mode CloudEvent that has only the message's ID.
	PushV1Beta = "queue/v1beta"
)

// Subscription is the JSON body of /v1/subscriptions: it pushes a topic's messages to a URL. An omitted number takes its default, which
// responses fill in.
type Subscription struct {
	// ID is derived from the topic, group and deployment. Requests omit it.
	ID string `json:"id,omitempty"`
	// Topic is a topic's name, or a prefix of names followed by one *.
	Topic         string `json:"topic"`
	ConsumerGroup string `json:"consumerGroup"`
	URL           string `json:"url"`
	// DeploymentID restricts the subscription to one deployment's messages. If it is empty, the subscription gets all messages that the
	// group's other subscriptions do not.
	DeploymentID string `json:"deploymentId,omitempty"`
	// Type is queue/v2beta (default) or queue/v1beta.
	Type string `json:"type,omitempty"`
	// RetryAfterSeconds is the delay before a failed delivery is retried (default 60).
	RetryAfterSeconds *int64 `json:"retryAfterSeconds,omitempty"`
	// RetryAfterMaxSeconds makes the delay double with each delivery, up to this value (default: a fixed delay).
	RetryAfterMaxSeconds *int64 `json:"retryAfterMaxSeconds,omitempty"`
	// Start is where the groups that this request creates begin: "beginning" (default) or "end". It is not stored.
	Start string `json:"start,omitempty"`
	// InitialDelaySeconds delays each message after it is published, and all pushes after the subscription is created or changed (default
	// 0).
	InitialDelaySeconds *int64 `json:"initialDelaySeconds,omitempty"`
	// MaxConcurrency bounds the messages in flight in each topic (default: no bound).
	MaxConcurrency *int64 `json:"maxConcurrency,omitempty"`
	// Ordered, Fair and KeyConcurrency set the consumer group's settings of the same names (default: off).
	Ordered        bool   `json:"ordered,omitempty"`
	Fair           bool   `json:"fair,omitempty"`
	KeyConcurrency *int64 `json:"keyConcurrency,omitempty"`
	// MaxDeliveries bounds the deliveries of a message (default: no bound).
	MaxDeliveries *int64 `json:"maxDeliveries,omitempty"`
	// Park says whether a message that runs out of time or deliveries becomes a dead letter (default: as in the group).
	Park settings.Choice `json:"park,omitempty"`
	// ParkedRetentionSeconds is the minimum time for which a dead letter is kept (default: seven days).
	ParkedRetentionSeconds *int64 `json:"parkedRetentionSeconds,omitempty"`
	// Extra holds the group settings that have no struct field. In the API they are ordinary JSON members, but encoding/json skips them:
	// JSON methods would take over every struct that embeds a Subscription.
	Extra settings.Extra `json:"-"`
	// InlineBytesMax is the largest message that is sent with its body. Larger ones are pushed by ID only (default 262144; with 0, all
	// are).
	InlineBytesMax *int64 `json:"inlineBytesMax,omitempty"`
	// BatchSize, 1 to 100, makes each push a CloudEvents batch of at most this many messages. The endpoint's response then acknowledges or
	// retries each of them (default: no batches).
	BatchSize *int64 `json:"batchSize,omitempty"`
	// LeaseSeconds is the lease that a push begins with (default 60).
	LeaseSeconds *int64 `json:"leaseSeconds,omitempty"`
	// TimeoutSeconds is the timeout of a push request (default 1800).
	TimeoutSeconds *int64 `json:"timeoutSeconds,omitempty"`
	// Paused stops all pushes of the subscription.
	Paused bool `json:"paused,omitempty"`
	// Source names the configuration that manages the subscription. `tercet apply --prune` deletes only subscriptions with its own source.
	Source string `json:"source,omitempty"`

	// Secret signs the pushes ("whsec_…"). If it is omitted, an existing subscription keeps its own, and a new one gets its route's, its
	// application's or a random one, which only that response has.
	Secret string `json:"secret,omitempty"`
	// SecretReused is set in that response if an earlier subscription of the application had the same secret.
	SecretReused bool `json:"secretReused,omitempty"`
	// BearerToken is sent in the Authorization header. Never shown.
	BearerToken string `json:"bearerToken,omitempty"`
	// Headers are sent with each push. Responses have only HeaderNames. Both are pointers so that Subscription stays comparable.
	Headers     *map[string]string `json:"headers,omitempty"`
	HeaderNames *[]string          `json:"headerNames,omitempty"`
	// ClientCertificate and ClientKey (PEM) are presented to the endpoint. The key is never shown.
	ClientCertificate string `json:"clientCertificate,omitempty"`
	ClientKey         string `json:"clientKey,omitempty"`
	// CACertificate (PEM) replaces the system's CAs for verifying the endpoint's certificate.
	CACertificate string `json:"caCertificate,omitempty"`

	// Change is what a POST did to the subscription, or with ?dryRun=true would do: created, changed or unchanged.
	Change string `json:"change,omitempty"`
	// HasBearerToken, CreatedAt, ChangedAt, Revision and State are set only in responses.
	HasBearerToken bool   `json:"hasBearerToken,omitempty"`
	CreatedAt      string `json:"createdAt,omitempty"`
	ChangedAt      string `json:"changedAt,omitempty"`
	Revision       uint64 `json:"revision,omitempty"`
	// Retiring is set, in responses, if the subscription will be deleted once its deployment has no messages left.
	Retiring bool `json:"retiring,omitempty"`
	// Effective has the settings in force, including those taken from the group. A list has it only with ?effective=true,
	// and a prefix only if all its groups give the same.
	Effective *GroupSettings `json:"effective,omitempty"`
	// State is omitted if the leader could not be reached.
	State *SubscriptionState `json:"state,omitempty"`
}

// SubscriptionState is a subscription's runtime state on the leader. It resets when the leader changes.
type SubscriptionState struct {
	// State is active, paused, throttled (the endpoint asked for a pause), failing (the breaker is open, or recent requests have
	// failed) or blocked (a limit stops it, which BlockedReason names).
	State         string `json:"state"`
	BlockedReason string `json:"blockedReason,omitempty"`
	// Breaker is the state of the circuit breaker: closed, open or probing. OpenSince and NextProbe are set unless it is closed.
	Breaker   string `json:"breaker"`
	OpenSince string `json:"openSince,omitempty"`
	NextProbe string `json:"nextProbe,omitempty"`
	// Inflight counts the running requests, and Limit is their current concurrency limit. Stalled separately counts those still without a
	// response after their message's lease ended.
	Inflight int `json:"inflight"`
	Limit    int `json:"limit"`
	Stalled  int `json:"stalled"`
	// Topics is the number of topics that the subscription currently matches.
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
	// OldestPushAt is the start time of the oldest request that still awaits a response.
	OldestPushAt string `json:"oldestPushAt,omitempty"`
	// RecentErrors lists the endpoint's latest distinct errors. It is a pointer so that SubscriptionState stays comparable.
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

// Subscriptions is the response to GET /v1/subscriptions.
type Subscriptions struct {
	Subscriptions []Subscription `json:"subscriptions"`
	// Next is the ?after= of the next page, or empty at the end.
	Next string `json:"next,omitempty"`
}

// RotateSecret is the request of POST /v1/subscriptions/{id}/secret.
type RotateSecret struct {
	// Secret is the new secret. If it is empty, a random one is generated.
	Secret string `json:"secret,omitempty"`
	// OverlapSeconds is how long pushes are signed with the old secret as well (default 86400).
	OverlapSeconds *int64 `json:"overlapSeconds,omitempty"`
}

// DeploymentDrain is the response to GET /v1/deployments/{deployment}/drain: a deployment's unfinished messages.
type DeploymentDrain struct {
	DeploymentID string `json:"deploymentId"`
	// Drained is set when no group has work.
	Drained bool         `json:"drained"`
	Groups  []DrainGroup `json:"groups"`
	// Retiring is set if one of the deployment's subscriptions is.
	Retiring bool `json:"retiring,omitempty"`
	// Application is the source of the manifest that applied the deployment, and State is then active, retiring or retired.
	Application string `json:"application,omitempty"`
	State       string `json:"state,omitempty"`
	// Unrouted counts the messages that no group is owed, by topic. The named group counts their expiry as a loss.
	Unrouted []DrainGroup `json:"unrouted,omitempty"`
	// Hosted has the messages of other deployments that are pushed to this one's URL. It is not drained while there are any.
	Hosted []HostedMessages `json:"hosted,omitempty"`
	// Findings say what will become of the messages.
	Findings []Finding `json:"findings,omitempty"`
}

// HostedMessages are the unfinished messages of a deployment that another one handles.
type HostedMessages struct {
	DeploymentID string       `json:"deploymentId"`
	Groups       []DrainGroup `json:"groups"`
}

// AllGroups returns the groups with the deployment's own messages, and then those with hosted ones.
func (d *DeploymentDrain) AllGroups() []DrainGroup {
	groups := slices.Clone(d.Groups)
	for _, h := range d.Hosted {
		groups = append(groups, h.Groups...)
	}
	return groups
}

// Deployments is the response to GET /v1/deployments. An entry without an ID has the messages that no subscription of their group takes.
type Deployments struct {
	Deployments []DeploymentDrain `json:"deployments"`
	// Findings are those that belong to no single deployment.
	Findings []Finding `json:"findings,omitzero"`
}

// DrainGroup counts a deployment's unfinished messages in one group.
type DrainGroup struct {
	// SubscriptionID is empty if no subscription takes the messages.
	SubscriptionID string `json:"subscriptionId"`
	Topic          string `json:"topic"`
	ConsumerGroup  string `json:"consumerGroup"`
	// Delayed counts messages that are not visible yet, Ready those never delivered, Unsettled those delivered and not acknowledged.
	Delayed   uint64 `json:"delayed"`
	Ready     uint64 `json:"ready"`
	Unsettled uint64 `json:"unsettled"`
	// Parked counts dead letters, and ParkedUndelivered those among them that were never delivered.
	Parked            uint64 `json:"parked"`
	ParkedUndelivered uint64 `json:"parkedUndelivered,omitempty"`
}

// HasWork reports whether the group keeps its deployment running. Dead letters that were never delivered do not, because
// a group that was abandoned gets ever more of them.
func (g DrainGroup) HasWork() bool {
	return g.Delayed+g.Ready+g.Unsettled+g.Parked > g.ParkedUndelivered
}
