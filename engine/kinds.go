package engine

import (
	"fmt"

	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/kv"
)

// kindInfo describes the encoding of one Kind. The table appliers says how it is applied.
type kindInfo struct {
	// decode reads the body of a command. A malformed body fails the reader.
	decode func(r *reader) Command
	// inspect checks the body without building the command; without it, Inspect uses decode and route. It takes the reader by
	// value, because a pointer passed through a function value would move the reader to the heap.
	inspect func(r reader) (CommandInfo, error)
	route   routing
	// level is the feature level that introduces the kind, or 0 for commands needed to bootstrap a cluster.
	level uint32
	// stores computes CommandInfo.Stores from the body; nil means false.
	stores func(body []byte) bool
	// writesKeys is CommandInfo.WritesKeys.
	writesKeys bool
	// inExec allows the kind inside a transaction.
	inExec bool
}

// routing says which names a command's body begins with.
type routing uint8

const (
	byTopic routing = iota + 1
	byGroup         // the topic, then the group
)

// kinds is indexed by Kind. It is filled in init to avoid an initialization cycle with the transaction decoder.
var kinds [256]kindInfo

func init() {
	always := func([]byte) bool { return true }
	kinds = [256]kindInfo{
		CmdInit:       {decode: decodeInit},
		CmdOpenIntake: {decode: decodeOpenIntake},
		CmdTick:       {decode: decodeTick},
		CmdPublish:    {decode: decodePublish, inspect: inspectPublish, level: 1, stores: always, inExec: true},
		CmdReceive:    {decode: decodeReceive, inspect: inspectReceive, level: 1},
		CmdReceiveID:  {decode: decodeReceiveID, inspect: inspectReceiveID, level: 1},
		CmdSettle:     {decode: decodeSettle, inspect: inspectSettle, level: 1},
		CmdShrink:     {decode: decodeShrink},
		CmdExpand:     {decode: decodeExpand},
		CmdAdvance:    {decode: decodeAdvance, level: 1},
		CmdLevel:      {decode: decodeLevel},

		CmdDocument:      {decode: decodeDocument, level: 1},
		CmdTopicSet:      {decode: decodeTopicSet, route: byTopic, level: 1, inExec: true},
		CmdTopicDelete:   {decode: decodeTopicDelete, route: byTopic, level: 1},
		CmdPurge:         {decode: decodePurge, route: byTopic, level: 1},
		CmdGroupSet:      {decode: decodeGroupSet, route: byGroup, level: 1, inExec: true},
		CmdGroupDelete:   {decode: decodeGroupDelete, route: byGroup, level: 1},
		CmdParked:        {decode: decodeParked, route: byGroup, level: 1, inExec: true},
		CmdDelayed:       {decode: decodeDelayed, route: byTopic, level: 1, inExec: true},
		CmdUploadOpen:    {decode: decodeUploadOpen, route: byTopic, level: 1, stores: always},
		CmdUploadPart:    {decode: decodeUploadPart, level: 1, stores: always},
		CmdUploadCommit:  {decode: decodeUploadCommit, level: 1, stores: always},
		CmdUploadAbort:   {decode: decodeUploadAbort, level: 1},
		CmdGroupOverride: {decode: decodeGroupOverride, route: byGroup, level: feature.Level4},
		CmdHold:          {decode: decodeHold, route: byGroup, level: KeyLevel, stores: always},

		CmdStreamAdd:       {decode: decodeStreamAdd, inspect: inspectStreamAdd, level: 1, stores: always, inExec: true},
		CmdStreamDelete:    {decode: decodeStreamDelete, level: 1, inExec: true},
		CmdStreamTrim:      {decode: decodeStreamTrim, level: 1, inExec: true},
		CmdStreamSetID:     {decode: decodeStreamSetID, level: 1, stores: always, inExec: true},
		CmdStreamGroup:     {decode: decodeStreamGroup, level: 1, stores: groupOpStores, inExec: true},
		CmdStreamReadGroup: {decode: decodeStreamReadGroup, inspect: inspectStreamReadGroup, level: 1, inExec: true},
		CmdStreamAck:       {decode: decodeStreamAck, level: 1, inExec: true},
		CmdStreamClaim:     {decode: decodeStreamClaim, level: 1, inExec: true},
		CmdStreamAutoClaim: {decode: decodeStreamAutoClaim, level: 1, inExec: true},
		CmdStreamNack:      {decode: decodeStreamNack, level: 1, inExec: true},
		CmdKeyDelete:       {decode: decodeKeyDelete, level: 1, writesKeys: true, inExec: true},
		CmdKeyRename:       {decode: decodeKeyRename, level: 1, stores: always, writesKeys: true, inExec: true},
		CmdKeyCopy:         {decode: decodeKeyCopy, level: 1, stores: always, writesKeys: true, inExec: true},
		CmdKeyExpire:       {decode: decodeKeyExpire, level: 1, writesKeys: true, inExec: true},
		CmdStringSet:       {decode: decodeStringSet, level: 1, stores: always, writesKeys: true, inExec: true},
		CmdStringGetDel:    {decode: decodeStringGetDel, level: 1, writesKeys: true, inExec: true},
		CmdFlush:           {decode: decodeFlush, level: 1, writesKeys: true, inExec: true},
		CmdExec:            {decode: decodeExec, inspect: inspectExec, level: 1},

		CmdUploaded:     {decode: decodeUploaded, level: kv.FirstLevel, stores: always, writesKeys: true},
		CmdBlockingCall: {decode: decodeBlockingCall, inspect: inspectCall, level: kv.FirstLevel, writesKeys: true},
		CmdCall:         {decode: decodeCall, inspect: inspectCall, level: kv.FirstLevel, stores: callStores, writesKeys: true, inExec: true},

		CmdScript:        {decode: decodeScript, level: feature.Level3, stores: always, writesKeys: true},
		CmdScriptEffects: {decode: decodeScriptEffects, level: feature.Level3, stores: always, writesKeys: true},
		CmdTransaction:   {decode: decodeTransaction, level: feature.Level4},
	}
}

// Level returns the feature level that a command kind requires, or 0 for the commands needed to bootstrap a cluster.
func (k Kind) Level() uint32 {
	if kinds[k].decode == nil {
		return 1
	}
	return kinds[k].level
}

// stores is CommandInfo.Stores for a well-formed command other than a transaction.
func stores(cmd []byte) bool {
	f := kinds[cmd[0]].stores
	return f != nil && f(cmd[2:])
}

// openCommand checks a command's kind and version and returns a reader of its body. An unknown kind or version must halt the node: a
// newer release proposed it, and guessing its effect would make the replicas diverge.
func openCommand(cmd []byte) (Kind, reader, error) {
	if len(cmd) < 2 {
		return 0, reader{}, errMalformed
	}
	k := Kind(cmd[0])
	if kinds[k].decode == nil {
		return 0, reader{}, &UnknownError{What: "command kind", Value: uint64(cmd[0])}
	}
	if cmd[1] != commandVersion {
		return 0, reader{}, &UnknownError{What: fmt.Sprintf("version of command kind %d", k), Value: uint64(cmd[1])}
	}
	return k, newReader(cmd[2:]), nil
}

// UnknownError says that the log holds something a newer release wrote.
type UnknownError struct {
	What  string
	Value uint64
}

// Error implements error.
func (e *UnknownError) Error() string {
	return fmt.Sprintf("engine: the log holds %s %d, which this release does not know: install the release that the other members run, then start this node again", e.What, e.Value)
}

// DecodeCommand decodes a command. Message bodies point into cmd.
func DecodeCommand(cmd []byte) (Command, error) {
	k, r, err := openCommand(cmd)
	if err != nil {
		return nil, err
	}
	return kinds[k].decodeAll(r)
}

// decodeAll decodes a body and checks that nothing follows it.
func (k *kindInfo) decodeAll(r reader) (Command, error) {
	c := k.decode(&r)
	if err := r.Err(); err != nil {
		return nil, err
	}
	return c, nil
}

// CommandInfo is what the leader's batcher needs to know about an encoded command. Topic and Group point into the command's bytes.
type CommandInfo struct {
	Kind Kind
	// Stores is set for a command that adds data, or a transaction that contains one. By default its response waits for all in-sync
	// zones, and it is rejected while a disk is full, unless Consumes exempts it. Commands that only change delivery state (receives,
	// acknowledgements, claims) wait for a majority.
	Stores bool
	// WritesKeys is set for a Valkey command that changes keys other than through a stream command, and for a transaction with one. Even
	// if it only removes data, its acknowledgement waits for the in-sync zones by default.
	WritesKeys   bool
	Topic, Group []byte
	// Messages is the number of messages of a Publish, 1 for a StreamAdd.
	Messages int
	// Max and Park are set for a Receive, and for a StreamReadGroup that can block because it reads only new entries. Topic and Group
	// are then set too. For a StreamReadGroup, Topic is the first stream and Others lists the rest.
	Max    int
	Park   bool
	Others []string
	// Consumer is the consumer name of a StreamReadGroup that can block.
	Consumer []byte
	// By is the consumer name of a Receive or ReceiveID.
	By []byte
}

// Inspect fully validates an encoded command, as Apply would parse it, and returns its CommandInfo. A node calls it on every command
// before proposing it. It does not allocate for Publish, StreamAdd, Call, Receive, ReceiveID and Settle.
func Inspect(cmd []byte) (CommandInfo, error) {
	k, r, err := openCommand(cmd)
	if err != nil {
		return CommandInfo{}, err
	}
	var info CommandInfo
	if kind := &kinds[k]; kind.inspect != nil {
		info, err = kind.inspect(r)
	} else {
		_, err = kind.decodeAll(r)
		if kind.route >= byTopic {
			info.Topic = r.Bytes()
		}
		if kind.route == byGroup {
			info.Group = r.Bytes()
		}
	}
	if err != nil {
		return CommandInfo{}, err
	}
	info.Kind, info.Stores = k, info.Stores || stores(cmd)
	info.WritesKeys = info.WritesKeys || kinds[k].writesKeys
	return info, nil
}
