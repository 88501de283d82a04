package engine

import (
	"errors"

	"tercet.dev/tercet/internal/errs"
)

// applier applies the body of a command, which ends at offset end of the entry. A returned error halts the node, so errors that a
// client can cause are reported as a code in res instead.
type applier func(e *Engine, r reader, end uint32, res *Result) error

// appliers is indexed by Kind. It is filled in init to avoid an initialization cycle with the transaction applier. Frequent kinds use
// a direct call instead of an adapter, which keeps their reader on the stack.
var appliers [256]applier

func init() {
	appliers = [256]applier{
		CmdInit:       parsing((*Engine).applyInit),
		CmdOpenIntake: parsing(infallible((*Engine).applyOpenIntake)),
		CmdTick:       func(*Engine, reader, uint32, *Result) error { return nil },
		CmdPublish:    func(e *Engine, r reader, end uint32, res *Result) error { return e.applyPublish(&r, end, res) },
		CmdReceive:    func(e *Engine, r reader, _ uint32, res *Result) error { return e.applyReceive(&r, res) },
		CmdReceiveID:  func(e *Engine, r reader, _ uint32, res *Result) error { return e.applyReceiveID(&r, res) },
		CmdSettle:     func(e *Engine, r reader, _ uint32, res *Result) error { return e.applySettle(&r, res) },
		CmdShrink:     parsing(infallible((*Engine).applyShrink)),
		CmdExpand:     parsing(infallible((*Engine).applyExpand)),
		CmdAdvance:    parsing(infallible((*Engine).applyAdvance)),
		CmdLevel:      parsing((*Engine).applyLevel),

		CmdDocument:      parsing(infallible((*Engine).applyDocument)),
		CmdTopicSet:      parsing(infallible((*Engine).applyTopicSet)),
		CmdTopicDelete:   parsing(infallible((*Engine).applyTopicDelete)),
		CmdPurge:         parsing(infallible((*Engine).applyPurge)),
		CmdGroupSet:      parsing((*Engine).applyGroupSet),
		CmdGroupDelete:   parsing(infallible((*Engine).applyGroupDelete)),
		CmdParked:        parsing((*Engine).applyParked),
		CmdDelayed:       parsing((*Engine).applyDelayed),
		CmdUploadOpen:    parsing((*Engine).applyUploadOpen),
		CmdUploadPart:    func(e *Engine, r reader, end uint32, res *Result) error { e.applyUploadPart(&r, end, res); return nil },
		CmdUploadCommit:  func(e *Engine, r reader, end uint32, res *Result) error { return e.applyUploadCommit(&r, end, res) },
		CmdUploadAbort:   parsing(infallible((*Engine).applyUploadAbort)),
		CmdGroupOverride: decoded((*Engine).applyGroupOverride),
		CmdHold:          (*Engine).applyHold,

		CmdStreamAdd:       func(e *Engine, r reader, end uint32, res *Result) error { return e.applyStreamAdd(&r, end, res) },
		CmdStreamDelete:    decoded((*Engine).applyStreamDelete),
		CmdStreamTrim:      decoded((*Engine).applyStreamTrim),
		CmdStreamSetID:     decoded((*Engine).applyStreamSetID),
		CmdStreamGroup:     decoded((*Engine).applyStreamGroup),
		CmdStreamReadGroup: decoded((*Engine).applyStreamReadGroup),
		CmdStreamAck:       decoded((*Engine).applyStreamAck),
		CmdStreamClaim:     decoded((*Engine).applyStreamClaim),
		CmdStreamAutoClaim: decoded((*Engine).applyStreamAutoClaim),
		CmdStreamNack:      decoded((*Engine).applyStreamNack),
		CmdKeyDelete:       byLevel(infallible((*Engine).applyKeyDelete)),
		CmdKeyRename:       byLevel(infallible((*Engine).applyKeyRename)),
		CmdKeyCopy:         byLevel((*Engine).applyKeyCopy),
		CmdKeyExpire:       byLevel(infallible((*Engine).applyKeyExpire)),
		CmdStringSet:       byLevel(infallible((*Engine).applyStringSet)),
		CmdStringGetDel:    byLevel(infallible((*Engine).applyStringGetDel)),
		CmdFlush:           byLevel(infallible((*Engine).applyFlush)),
		CmdExec:            func(e *Engine, r reader, end uint32, res *Result) error { return e.applyExec(&r, end, res) },

		CmdUploaded:     decoded((*Engine).applyUploaded),
		CmdBlockingCall: decoded((*Engine).applyBlockingCall),
		CmdCall:         decoded((*Engine).applyCall),

		CmdScript:        refuseScript,
		CmdScriptEffects: (*Engine).applyScriptEffects,
		CmdTransaction:   applyTransaction,
	}
}

// command applies one command that begins at offset at of the entry.
func (e *Engine) command(cmd []byte, at uint32, res *Result) error {
	kind, r, err := openCommand(cmd)
	if errors.Is(err, errMalformed) {
		res.Code = errs.BadRequest
		return nil
	}
	if err != nil {
		return err
	}
	return appliers[kind](e, r, at+uint32(len(cmd)), res)
}

// parsing adapts a method that parses the body itself.
func parsing(apply func(*Engine, *reader, *Result) error) applier {
	return func(e *Engine, r reader, _ uint32, res *Result) error { return apply(e, &r, res) }
}

// decoded adapts a method that takes the decoded command.
func decoded[C Command](apply func(*Engine, C, *Result) error) applier {
	var none C
	kind := &kinds[none.Kind()]
	return func(e *Engine, r reader, _ uint32, res *Result) error {
		c, err := kind.decodeAll(r)
		if err != nil {
			res.Code = errs.BadRequest
			return nil
		}
		return apply(e, c.(C), res)
	}
}

// infallible adapts a method that cannot halt the node.
func infallible[C any](apply func(*Engine, C, *Result)) func(*Engine, C, *Result) error {
	return func(e *Engine, c C, res *Result) error {
		apply(e, c, res)
		return nil
	}
}
