// Package trait is the vocabulary in which the engine's table of commands, proto.Kinds, describes each command to the engine, the
// leader and the Valkey port.
package trait

// A Set has the traits of a command.
type Set uint32

const (
	// Appends marks a publish. Its messages can go to long polls in the same entry.
	Appends Set = 1 << iota
	// Leases marks a receive of the queue protocol, and Delivers a stream command that gives entries to a consumer.
	Leases
	Delivers
	// Blocks marks the kinds of long polls and blocking pops.
	Blocks
	// ConsumerLoop marks what a consumer sends again as soon as it has a response.
	ConsumerLoop
	// Drains marks a worker's stream command, which lets its transaction run on a nearly full disk.
	Drains
	// UploadStep marks all steps of a large message, and UploadPart those that carry its bytes.
	UploadStep
	UploadPart
	// Script marks a request that the leader runs instead of proposing it.
	Script
	// Commits marks what replicates a script's writes or result.
	Commits
	// Multi marks a MULTI transaction.
	Multi
	// Reorders marks what may change the delivery order of many keys.
	Reorders

	// CreatesTopic, CreatesGroup and CreatesConsumer say what a command adds if it is missing.
	CreatesTopic
	CreatesGroup
	CreatesConsumer

	// CountsExpired and FinishesCleanup say what group.Group.Enter does before the command. They decide replicated state.
	CountsExpired
	FinishesCleanup

	// BeginsCleanup marks what may seek a group or change its settings.
	BeginsCleanup
	// WaitsForFold and WaitsForCleanup name the steps of a large group for which the leader holds back a lone command.
	WaitsForFold
	WaitsForCleanup

	// The rest say what a command may change under a running script, apart from Valkey keys.

	// ChangesTopic and ChangesGroups refer to CommandInfo.Topic.
	ChangesTopic
	ChangesGroups
	// ChangesAnyGroup marks a group's command whose topic is not decoded.
	ChangesAnyGroup
	// ChangesAnything includes a MULTI that only reads, which may delete an expired key.
	ChangesAnything

	// Waits is both kinds of wait.
	Waits = WaitsForFold | WaitsForCleanup
)

// Has reports whether s has any of the given traits.
func (s Set) Has(some Set) bool { return s&some != 0 }
