package engine

import "tercet.dev/tercet/internal/errs"

// applyStream applies a stream command: its body begins at in, and it ends at end in the entry.
func (e *Engine) applyStream(kind Kind, in *reader, end uint32, res *Result) error {
	if kind == CmdStreamAdd {
		return e.applyStreamAdd(in, end, res)
	}
	if kind == CmdExec {
		return e.applyExec(in, end, res)
	}
	cmd, err := decodeStream(kind, in)
	if err != nil {
		res.Code = errs.BadRequest
		return nil
	}
	switch c := cmd.(type) {
	case *StreamDelete:
		return e.applyStreamDelete(c, res)
	case *StreamTrim:
		return e.applyStreamTrim(c, res)
	case *StreamSetID:
		return e.applyStreamSetID(c, res)
	case *StreamGroup:
		return e.applyStreamGroup(c, res)
	case *StreamReadGroup:
		return e.applyStreamReadGroup(c, res)
	case *StreamAck:
		return e.applyStreamAck(c, res)
	case *StreamClaim:
		return e.applyStreamClaim(c, res)
	case *StreamAutoClaim:
		return e.applyStreamAutoClaim(c, res)
	case *StreamNack:
		return e.applyStreamNack(c, res)
	case *KeyDelete:
		e.applyKeyDelete(c, res)
	case *KeyRename:
		e.applyKeyRename(c, res)
	case *KeyCopy:
		return e.applyKeyCopy(c, res)
	case *KeyExpire:
		e.applyKeyExpire(c, res)
	case *StringSet:
		e.applyStringSet(c, res)
	case *StringGetDel:
		e.applyStringGetDel(c, res)
	case *Flush:
		e.applyFlush()
	default:
		res.Code = errs.Unsupported
	}
	return nil
}

// stream returns the topic of a key, nil with a code if there is none or the key holds a string.
func (e *Engine) stream(key string) (*topic, errs.Code) {
	if t := e.topics[key]; t != nil {
		return t, errs.OK
	}
	if e.strings[key] != nil {
		return nil, errs.WrongType
	}
	return nil, errs.TopicNotFound
}
