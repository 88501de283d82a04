package engine

import (
	"errors"

	"tercet.dev/tercet/internal/errs"
)

// applier applies the body of a command, which ends at offset end of the entry. A returned error halts the node, so errors that a
// client can cause are reported as a code in res instead.
type applier func(sh *shardState, r reader, end uint32, res *Result) error

// appliers is indexed by Kind. It is filled in init to avoid an initialization cycle with the transaction applier. Frequent kinds use
// a direct call instead of an adapter, which keeps their reader on the stack.
var appliers [256]applier

func init() {
	appliers = [256]applier{
		CmdInit:       parsing(applyInit),
		CmdOpenIntake: parsing(infallible(applyOpenIntake)),
		CmdTick:       func(*shardState, reader, uint32, *Result) error { return nil },
		CmdPublish:    func(sh *shardState, r reader, end uint32, res *Result) error { return applyPublish(sh, &r, end, res) },
		CmdReceive:    func(sh *shardState, r reader, _ uint32, res *Result) error { return applyReceive(sh, &r, res) },
		CmdReceiveID:  func(sh *shardState, r reader, _ uint32, res *Result) error { return applyReceiveID(sh, &r, res) },
		CmdSettle:     func(sh *shardState, r reader, _ uint32, res *Result) error { return applySettle(sh.Groups, &r, res) },
		CmdShrink:     parsing(infallible(applyShrink)),
		CmdExpand:     parsing(infallible(applyExpand)),
		CmdAdvance:    parsing(infallible(applyAdvance)),
		CmdLevel:      parsing(applyLevel),

		CmdDocument: func(sh *shardState, r reader, _ uint32, res *Result) error {
			sh.Documents.applyDocument(&r, res)
			return nil
		},
		CmdTopicSet:    parsing(infallible(applyTopicSet)),
		CmdTopicDelete: parsing(infallible(applyTopicDelete)),
		CmdPurge:       parsing(infallible(applyPurge)),
		CmdGroupSet:    parsing(applyGroupSet),
		CmdGroupDelete: parsing(infallible(applyGroupDelete)),
		CmdParked:      parsing(applyParked),
		CmdDelayed:     func(sh *shardState, r reader, _ uint32, res *Result) error { return sh.Delays.applyDelayed(&r, res) },
		CmdUploadOpen:  parsing(applyUploadOpen),
		CmdUploadPart: func(sh *shardState, r reader, end uint32, res *Result) error {
			sh.Uploads.applyUploadPart(&r, end, res)
			return nil
		},
		CmdUploadCommit: func(sh *shardState, r reader, end uint32, res *Result) error {
			return applyUploadCommit(sh, &r, end, res)
		},
		CmdUploadAbort:   parsing(infallible(applyUploadAbort)),
		CmdGroupOverride: decoded(applyGroupOverride),
		CmdHold:          applyHold,

		CmdStreamAdd:       func(sh *shardState, r reader, end uint32, res *Result) error { return applyStreamAdd(sh, &r, end, res) },
		CmdStreamDelete:    decoded(applyStreamDelete),
		CmdStreamTrim:      decoded(applyStreamTrim),
		CmdStreamSetID:     decoded(applyStreamSetID),
		CmdStreamGroup:     decoded(applyStreamGroup),
		CmdStreamReadGroup: decoded(applyStreamReadGroup),
		CmdStreamAck:       decoded(applyStreamAck),
		CmdStreamClaim:     decoded(applyStreamClaim),
		CmdStreamAutoClaim: decoded(applyStreamAutoClaim),
		CmdStreamNack:      decoded(applyStreamNack),
		CmdKeyDelete:       byLevel(infallible(applyKeyDelete)),
		CmdKeyRename:       byLevel(infallible(applyKeyRename)),
		CmdKeyCopy:         byLevel(applyKeyCopy),
		CmdKeyExpire:       byLevel(infallible(applyKeyExpire)),
		CmdStringSet:       byLevel(infallible(applyStringSet)),
		CmdStringGetDel:    byLevel(infallible(applyStringGetDel)),
		CmdFlush:           byLevel(infallible(applyFlush)),
		CmdExec:            func(sh *shardState, r reader, end uint32, res *Result) error { return applyExec(sh, &r, end, res) },

		CmdUploaded:     decoded(applyUploaded),
		CmdBlockingCall: decoded(applyBlockingCall),
		CmdCall:         decoded(applyCall),

		CmdScript:        refuseScript,
		CmdScriptEffects: applyScriptEffects,
		CmdTransaction:   applyTransaction,
	}
}

// command applies one command that begins at offset at of the entry.
func command(sh *shardState, cmd []byte, at uint32, res *Result) error {
	kind, r, err := openCommand(cmd)
	if errors.Is(err, errMalformed) {
		res.Code = errs.BadRequest
		return nil
	}
	if err != nil {
		return err
	}
	return appliers[kind](sh, r, at+uint32(len(cmd)), res)
}

// parsing adapts a method that parses the body itself.
func parsing(apply func(*shardState, *reader, *Result) error) applier {
	return func(sh *shardState, r reader, _ uint32, res *Result) error { return apply(sh, &r, res) }
}

// decoded adapts a method that takes the decoded command.
func decoded[C Command](apply func(*shardState, C, *Result) error) applier {
	var none C
	kind := &kinds[none.Kind()]
	return func(sh *shardState, r reader, _ uint32, res *Result) error {
		c, err := kind.decodeAll(r)
		if err != nil {
			res.Code = errs.BadRequest
			return nil
		}
		return apply(sh, c.(C), res)
	}
}

// infallible adapts a method that cannot halt the node.
func infallible[C any](apply func(*shardState, C, *Result)) func(*shardState, C, *Result) error {
	return func(sh *shardState, c C, res *Result) error {
		apply(sh, c, res)
		return nil
	}
}
