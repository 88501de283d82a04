package settings

import "time"

// Package engine exports these types by alias, so their fields and methods are public API. New settings need no change here.

// Mask selects among the settings of release 0.2.0. All its bits are taken.
type Mask uint16

// The bits of Mask. OnlyPaused applies to topics and groups.
const (
	OnlyPaused Mask = 1 << iota
	OnlyRetentionDefault
	OnlyRetentionMax
	OnlyMessageBytesMax
	OnlyDepthMax
	OnlyMaxDeliveries
	OnlyPark
	OnlyParkedRetention
	OnlyInitialDelay
	OnlyMaxConcurrency
	OnlyVisibility
	OnlyDropAcknowledged
	OnlyKeyConcurrency
	OnlyDeployment
	OnlyOrdered
	OnlyFair
)

// Topic holds the settings of a topic. A zero field means the cluster's default.
type Topic struct {
	// Paused stops deliveries to all groups. Publishing continues.
	Paused bool
	// RetentionDefault applies to messages that set no retention, including entries of XADD. RetentionMax caps longer retentions.
	// Both are whole seconds.
	RetentionDefault, RetentionMax time.Duration
	// MessageBytesMax limits a message's body.
	MessageBytesMax int64
	// DepthMax limits the live and delayed messages. A publish beyond it fails with errs.TopicFull. Below feature level 3, expired
	// messages after the first live one count too.
	DepthMax uint64
	// DropAcknowledged removes a message once every group has finished with it, instead of when it expires. A group that is created
	// later starts with what is left. A topic without groups keeps its messages.
	DropAcknowledged bool
	// Extra holds the settings that have no field.
	Extra Extra
}

// Group holds the settings of a consumer group.
type Group struct {
	// Paused stops deliveries. Leases can still be settled and extended.
	Paused bool
	// MaxDeliveries limits the deliveries of a message; 0 is no limit.
	MaxDeliveries uint32
	// Park says whether a message that runs out of time or deliveries becomes a dead letter. From feature level 10, Unset keeps it too,
	// but only within a retention that its sender named and the topic's RetentionMax.
	Park Choice
	// ParkedRetention is the minimum time to keep a dead letter after it was parked, even beyond the message's retention.
	ParkedRetention time.Duration
	// InitialDelay is the minimum age of a message before its first delivery.
	InitialDelay time.Duration
	// StartDelay, in a command, sets NotBefore to the entry's time plus this delay. It is not stored.
	StartDelay time.Duration
	// NotBefore is the cluster time before which nothing is delivered.
	NotBefore int64
	// MaxConcurrency limits the group's leased messages, in addition to a receive's own limit; 0 is no limit.
	MaxConcurrency int
	// Visibility is the lease time of entries that XREADGROUP delivers or XCLAIM claims; 0 is no timeout.
	Visibility time.Duration
	// Deployment is the deployment of receives that name none.
	Deployment string
	// ExcludeDeployments are skipped by receives that name no deployment.
	ExcludeDeployments []string
	// Ordered delivers the messages of each key one at a time, in log order. Fair lets keys take turns. KeyConcurrency limits the
	// leased messages of each key; 0 is no limit. They need feature level 3.
	Ordered, Fair  bool
	KeyConcurrency int
	// Extra holds the settings that have no field.
	Extra Extra
}

// Changes returns the fields in which s differs from old. A command that selects only those preserves concurrent changes to others.
func (s *Topic) Changes(old *Topic) Mask {
	only, _ := Topics.Changed(s, old).Selection()
	return only
}

// Changes returns the fields in which s differs from old. A command that selects only those preserves concurrent changes to others.
func (s *Group) Changes(old *Group) Mask {
	only, _ := Groups.Changed(s, old).Selection()
	return only
}
