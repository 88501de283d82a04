package feature

// Rules says how consumer groups behave at a feature level. Code asks for a rule, and never compares levels.
//
// Each comment gives the behaviour while the rule holds. All rules hold at Max, except the two that say otherwise, so
// a reader of today's behaviour can take them as true. DESIGN.md says what users saw before.
type Rules struct {
	// Level 2.
	LastDeliveryGoesFirst   bool // a small response has at most one message on its last delivery, and puts it first
	ReleasedHaveNoOwner     bool // XCLAIM takes a released message however short its idle time
	FatalNackEndsRetries    bool // the count of XNACK FATAL stops automatic redelivery
	DeletionEndsDeadLetters bool // a deleted message is no dead letter
	LastIDSkipsMessages     bool // a group does not need the messages that XGROUP SETID has jumped over
	FollowsOtherCursors     bool // the group's cursor passes what was received by deployment or by ID
	NewGroupChangesTopic    bool // creating a group aborts a WATCH of its stream
	TopicsShareDropBudget   bool // DropAcknowledged has one budget for all topics of a log entry
	// ExceedsLimitWhenStuck allows a few more deliveries to a group whose limit is filled by finished messages, which
	// would otherwise block it for ever. It ends with LimitsOnlyLeases.
	ExceedsLimitWhenStuck bool

	// Level 3.
	PagesChunks      bool // unacknowledged messages are in small chunks, which can be evicted and are hashed one by one
	LimitsOnlyLeases bool // the limits count live leases, and not retries, finished messages or dead letters

	// Level 4.
	CountsLosses           bool // a group counts the messages that it does not acknowledge, and has an override
	VersionsGroups         bool // each command raises its group's version, by which scripts detect conflicts
	CoalescedWaitForHolder bool // a coalesced message is acknowledged with the holder of its key, and not at once

	// Level 5.
	HoldsUseNoDelivery        bool // a sender's lease on its own message does not count against maxDeliveries
	ParksFailedOnExpiry       bool // with park, a failing message that expires becomes a dead letter
	LowerLimitEndsRetries     bool // lowering maxDeliveries ends the retries that exceed it
	RecordsLostOffsets        bool // a group remembers which messages it has lost
	CountsExpiryOutOfOrder    bool // a message that expires behind a live one is counted at once
	RemovesDamagedDeadLetters bool // losing a damaged message removes the dead letters that have outlived it
	TakeBackHasDelay          bool // a delivery that is taken back can wait before the next
	// DropCountsAsAcknowledged counts a dropped dead letter as acknowledged too. It ends at this level.
	DropCountsAsAcknowledged bool

	// Level 6.
	BackwardSeekKeepsPending bool // a seek backwards keeps the pending messages that it would not deliver again
	RemembersEarlyDelivery   bool // the cursor skips what a Valkey consumer has taken ahead of it
	RemembersRedrive         bool // a redriven message that expires is a dead letter again, even without park
	SetsAsideForPinned       bool // a new group of pinned subscriptions sets aside other deployments' messages
	DeletedIsNotExpired      bool // a group that another cell has handed over counts no deleted message as expired
	TakeBackRefundsToken     bool // an unreadable message does not use up the group's rate

	// Level 7.
	ParksUndelivered bool // a pushed message that expires before its first delivery becomes a dead letter
	HasRosters       bool // a route's group knows its application's deployments, and a topic can be unrouted

	// Level 8.
	WorksInSteps            bool // work on a large group is split into steps, over several log entries
	AcceptsLateResults      bool // a handler's result counts although its message has become a dead letter by expiry
	ApplicationsShareTopics bool // a roster leaves another application's messages aside
	ReportsParkedExpiry     bool // a group's description says when its first dead letter expires

	// Level 9.
	KeepsRejected bool // the dead letter of a final error outlives its message's retention

	// Level 10.
	// KeepsDeadLettersByDefault keeps failed and undelivered messages of every group for the retention of dead letters,
	// unless park is off or they were promised to be deleted.
	KeepsDeadLettersByDefault bool
	ShedsUndelivered          bool // dead letters that were never delivered share a limit, and give way on a full disk
	CountsLossesWithoutGroup  bool // a topic without a group gets one before its first message expires
	CountsExpiredLeases       bool // a message counts the leases that ran out since its handler last returned
	RedriveRestarts           bool // a redriven message counts as ready, and its backoff starts again
	KeepsFirstError           bool // a message keeps its first error text beside the last
	HandOffHasDelay           bool // a handoff can wait before the next delivery
	ReportsUndeliveredAndDue  bool // a group's description counts undelivered dead letters, and says if a retry is due

	// Level 11.
	ProvesCulprits        bool // expired leases are counted beyond two and reported, and a suspect's lease can be an offer
	ForgivesInterruptions bool // a delivery that a worker's stop has ended is handed off, a few times
	DisksLimitUndelivered bool // by default the free space, not a fixed size, limits dead letters that were never delivered
	MaximumCountsFromDue  bool // the topic's promise to delete counts from when a message is due, not from its publish
	KeepsForFirstGroup    bool // what expires in a topic without a group becomes a dead letter of its first group
	ReplaysMessages       bool // nodes number their pub/sub messages and keep recent ones, so that subscribers can move
	DelaysHaveReasons     bool // a snooze, and a retry delay above an hour, record an error text
	ManagesKeys           bool // a message key has settings, can be snoozed, selects dead letters and can be erased
	StoresPriorities      bool // block headers have the messages' priorities
	ReportsHeld           bool // a group's description counts the messages that wait for their keys
	CancelsAtAnyTime      bool // a group can cancel a delayed message, and retry a cancelled one
	MatchesShownErrors    bool // a filter on a dead letter's error also sees the text that stands in for a missing one
	ReportsActions        bool // a timeline has the times of a redrive, a drop and a cancellation
	ReceivesAhead         bool // a worker may buffer first deliveries, and return those that it has not started
}

// RulesOf returns the rules of a level. The caller must not change them.
func RulesOf(level uint32) *Rules { return &rules[min(level, Max)] }

var rules = func() (all [Max + 1]Rules) {
	for level := range all {
		all[level] = resolve(level)
	}
	return all
}()

func resolve(level int) Rules {
	return Rules{
		LastDeliveryGoesFirst:   level >= Level2,
		ReleasedHaveNoOwner:     level >= Level2,
		FatalNackEndsRetries:    level >= Level2,
		DeletionEndsDeadLetters: level >= Level2,
		LastIDSkipsMessages:     level >= Level2,
		FollowsOtherCursors:     level >= Level2,
		NewGroupChangesTopic:    level >= Level2,
		TopicsShareDropBudget:   level >= Level2,
		ExceedsLimitWhenStuck:   level == Level2,

		PagesChunks:      level >= Level3,
		LimitsOnlyLeases: level >= Level3,

		CountsLosses:           level >= Level4,
		VersionsGroups:         level >= Level4,
		CoalescedWaitForHolder: level >= Level4,

		HoldsUseNoDelivery:        level >= Level5,
		ParksFailedOnExpiry:       level >= Level5,
		LowerLimitEndsRetries:     level >= Level5,
		RecordsLostOffsets:        level >= Level5,
		CountsExpiryOutOfOrder:    level >= Level5,
		RemovesDamagedDeadLetters: level >= Level5,
		TakeBackHasDelay:          level >= Level5,
		DropCountsAsAcknowledged:  level < Level5,

		BackwardSeekKeepsPending: level >= Level6,
		RemembersEarlyDelivery:   level >= Level6,
		RemembersRedrive:         level >= Level6,
		SetsAsideForPinned:       level >= Level6,
		DeletedIsNotExpired:      level >= Level6,
		TakeBackRefundsToken:     level >= Level6,

		ParksUndelivered: level >= Level7,
		HasRosters:       level >= Level7,

		WorksInSteps:            level >= Level8,
		AcceptsLateResults:      level >= Level8,
		ApplicationsShareTopics: level >= Level8,
		ReportsParkedExpiry:     level >= Level8,

		KeepsRejected: level >= Level9,

		KeepsDeadLettersByDefault: level >= Level10,
		ShedsUndelivered:          level >= Level10,
		CountsLossesWithoutGroup:  level >= Level10,
		CountsExpiredLeases:       level >= Level10,
		RedriveRestarts:           level >= Level10,
		KeepsFirstError:           level >= Level10,
		HandOffHasDelay:           level >= Level10,
		ReportsUndeliveredAndDue:  level >= Level10,

		ProvesCulprits:        level >= Level11,
		ForgivesInterruptions: level >= Level11,
		DisksLimitUndelivered: level >= Level11,
		MaximumCountsFromDue:  level >= Level11,
		KeepsForFirstGroup:    level >= Level11,
		ReplaysMessages:       level >= Level11,
		DelaysHaveReasons:     level >= Level11,
		ManagesKeys:           level >= Level11,
		StoresPriorities:      level >= Level11,
		ReportsHeld:           level >= Level11,
		CancelsAtAnyTime:      level >= Level11,
		MatchesShownErrors:    level >= Level11,
		ReportsActions:        level >= Level11,
		ReceivesAhead:         level >= Level11,
	}
}
