package command

import (
	"tercet.dev/tercet/engine"
)

// Traits classify a kind of command. A sealed command has those of the command inside.
type Traits uint16

const (
	// Appends marks a publish whose messages can go to long polls in the same entry.
	Appends Traits = 1 << iota
	// Leases marks a receive of the queue protocol.
	Leases
	// MayWait marks the kinds of long polls and blocking pops.
	MayWait
	// ConsumerLoop marks what a consumer sends again as soon as it has a response.
	ConsumerLoop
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
	// MayTrim marks what may do so by trimming a stream that it names.
	MayTrim

	// The rest say what a command may change under a running script, apart from Valkey keys.

	// ChangesTopic and ChangesGroups refer to Request.Topic.
	ChangesTopic
	ChangesGroups
	// ChangesAnyGroup marks a group's command whose topic is not decoded.
	ChangesAnyGroup
	// ChangesAnything includes a MULTI that only reads, which may delete an expired key.
	ChangesAnything
)

var traits = [256]Traits{
	engine.CmdPublish:            Appends | ChangesTopic,
	engine.CmdStreamAdd:          Appends | MayTrim | ChangesTopic,
	engine.CmdConditionalPublish: ChangesTopic,

	engine.CmdReceive:   Leases | MayWait | ConsumerLoop | ChangesGroups,
	engine.CmdReceiveID: Leases | ChangesGroups,
	engine.CmdSettle:    ConsumerLoop | ChangesGroups,
	engine.CmdHold:      ChangesGroups,
	engine.CmdParked:    ChangesGroups,

	engine.CmdGroupSet:      Reorders,
	engine.CmdGroupOverride: Reorders,

	engine.CmdStreamReadGroup: MayWait | ConsumerLoop | ChangesAnyGroup,
	engine.CmdStreamAck:       ConsumerLoop | ChangesAnyGroup,
	engine.CmdStreamGroup:     Reorders | ChangesAnyGroup,
	engine.CmdStreamClaim:     ChangesAnyGroup,
	engine.CmdStreamAutoClaim: ChangesAnyGroup,
	engine.CmdStreamNack:      ChangesAnyGroup,
	engine.CmdStreamTrim:      Reorders | ChangesAnything,
	engine.CmdStreamDelete:    ChangesAnything,

	engine.CmdUploadOpen:   UploadStep,
	engine.CmdUploadPart:   UploadStep | UploadPart,
	engine.CmdUploadCommit: UploadStep,
	engine.CmdUploadAbort:  UploadStep,

	engine.CmdBlockingCall:  MayWait,
	engine.CmdExec:          Multi | MayTrim | ChangesAnything,
	engine.CmdScript:        Script,
	engine.CmdScriptEffects: Commits | MayTrim,
	engine.CmdTransaction:   Commits | MayTrim,
}

// Is reports whether the command has one of the traits.
func (q *Request) Is(t Traits) bool { return traits[q.Kind]&t != 0 }

// IsPop reports whether an encoded command, which is not empty, is a blocking pop.
func IsPop(cmd []byte) bool { return engine.Kind(cmd[0]) == engine.CmdBlockingCall }
