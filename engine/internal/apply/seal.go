package apply

import (
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/seal"
)

// applySeal applies a seal.Command.
func applySeal(sh *shard.Shard, r proto.Reader, end uint32, res *proto.Result) error {
	var v proto.SealView
	v.Parse(&r)
	switch {
	case r.Err() != nil || sh.Level < feature.Level4:
		res.Code = errs.BadRequest
	case len(v.Topic) == 0:
		res.Code = errs.InvalidName
	case v.Op != seal.Publish:
		res.Code = raiseSeal(sh, &v)
	}
	if res.Code != errs.OK || len(v.Inner) == 0 {
		return nil
	}
	sh.Route = shard.Route{Topic: v.Topic, Epoch: v.Epoch}
	err := Command(sh, v.Inner, end-uint32(len(v.Inner)), res)
	sh.Route = shard.Route{}
	return err
}

// raiseSeal creates or raises a seal, and records the number of a management command.
func raiseSeal(sh *shard.Shard, v *proto.SealView) errs.Code {
	name := string(v.Topic)
	s, sealed := sh.Documents.Seal(v.Topic)
	if v.Op != seal.Raise {
		if v.Number < s.Number || sealed && v.Op == seal.ManageOnce && v.Number == s.Number {
			return errs.KeyChanged
		}
		s.Number = v.Number
	}
	if !sealed {
		switch t := sh.Topics.ByName[name]; {
		case !sh.ValidTopicName(name) || sh.Hidden(name):
			return errs.InvalidName
		case t != nil && t.Usage.Streamed || sh.Keyspace.HoldsValue(name, sh.Stamp.Cluster):
			return errs.Precondition
		case sh.Documents.Seals() >= limits.SealsMax:
			return errs.TooManyTopics
		}
		// The leader may have run a transaction on this key without the seal. Changing the hash of the rows makes its commit fail.
		sh.Keyspace.Rows.Hash++
		if sh.NoteKey(name); sh.Effects != nil {
			sh.Effects.Appended = append(sh.Effects.Appended, name) // wakes a blocked XREAD, which then fails
		}
	}
	s.Epoch = max(s.Epoch, v.Epoch)
	sh.Documents.SetSeal(name, s)
	return errs.OK
}
