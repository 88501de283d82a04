package apply

import (
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/commands/queue"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/internal/errs"
)

// applySeal applies a seal.Command.
func applySeal(sh *shard.Shard, r proto.Reader, end uint32, res *proto.Result) error {
	var v proto.SealView
	v.Parse(&r)
	switch {
	case r.Err() != nil || sh.Store.Level < feature.Level4 || v.Op >= seal.Converge && sh.Store.Level < feature.Level5,
		v.Op >= seal.StoreRoute && sh.Store.Level < feature.Level6:
		res.Code = errs.BadRequest
	case v.Op == seal.Renew:
		renewDropLease(sh, &v)
	case len(v.Topic) == 0:
		res.Code = errs.InvalidName
	case v.Op == seal.Converge:
		return converge(sh, &v, res)
	case v.Op == seal.Bar:
		return queue.Bar(sh, &v, res)
	case v.Op == seal.StoreRoute:
		sh.Documents.StoreRoute(&v, res)
		return nil
	case v.Op == seal.Copy:
		res.Code = sh.Documents.CheckSwap([]byte(seal.StampsTable), v.Topic, v.Number, nil)
	case !v.Op.Publishes():
		res.Code = raiseSeal(sh, &v)
	}
	if res.Code != errs.OK || len(v.Inner) == 0 {
		return nil
	}
	return applyWrapped(sh, &v, v.Inner, end-uint32(len(v.Inner)), res)
}

func applyWrapped(sh *shard.Shard, v *proto.SealView, command []byte, at uint32, res *proto.Result) error {
	sh.Route = shard.Route{Topic: v.Topic, Epoch: v.Epoch, First: v.Op == seal.PublishFirst}
	err := Command(sh, command, at, res)
	sh.Route = shard.Route{}
	return err
}

// raiseSeal creates or raises a seal, and records the number of a management command.
func raiseSeal(sh *shard.Shard, v *proto.SealView) errs.Code {
	s, recorded := sh.Documents.SealRecord(string(v.Topic))
	if s.Mode == seal.Open {
		if v.Epoch <= s.Epoch {
			return errs.KeyChanged
		}
		s.Mode = seal.Unversioned
	}
	if v.Op != seal.Raise {
		if v.Number < s.Number || recorded && v.Op == seal.ManageOnce && v.Number == s.Number {
			return errs.KeyChanged
		}
		s.Number = v.Number
	}
	s.Epoch = max(s.Epoch, v.Epoch)
	return storeSeal(sh, string(v.Topic), s)
}

// storeSeal stores a seal, unless it is a new one that the topic cannot have.
func storeSeal(sh *shard.Shard, name string, s seal.Record) errs.Code {
	seals := s.Mode != seal.Open && !sh.Documents.Sealed(name)
	_, recorded := sh.Documents.SealRecord(name)
	switch t := sh.Topics.ByName[name]; {
	case !recorded && (!sh.Store.ValidTopicName(name) || sh.Store.Hidden(name)):
		return errs.InvalidName
	case seals && (t != nil && t.Usage().Streamed || sh.Keyspace.HoldsValue(name, sh.Store.Stamp.Cluster)):
		return errs.Precondition
	case !recorded && !sh.Documents.ReserveSeal():
		return errs.TooManyTopics
	}
	if seals {
		// The leader may have run a transaction on this key without the seal. Changing the hash of the rows makes its commit fail.
		sh.Keyspace.Rows.Hash++
		sh.Store.NoteKey(name)
		sh.Store.NoteAppended(name, sh.Store.Origin) // wakes a blocked XREAD, which then fails
	}
	sh.Documents.SetSeal(name, s)
	return errs.OK
}

// converge applies the steps of a plan that the cell lacks.
func converge(sh *shard.Shard, v *proto.SealView, res *proto.Result) error {
	name := string(v.Topic)
	old, _ := sh.Documents.SealRecord(name)
	if v.Number <= old.Number {
		if !old.Free() && v.Epoch > old.Epoch {
			old.Epoch = v.Epoch
			res.Code = storeSeal(sh, name, old)
		}
		return nil
	}
	plan, _ := seal.DecodePlan(v.Inner) // Parse has checked it
	s := seal.Record{Epoch: max(old.Epoch, v.Epoch), Number: v.Number, Mode: plan.Mode,
		Deleted: max(old.Deleted, plan.Deleted)}
	if res.Code = storeSeal(sh, name, s); res.Code != errs.OK {
		return nil
	}
	for _, step := range plan.Steps {
		if step.Version <= old.Number || step.Destructive && old.Mode != seal.Fenced && !plan.Restored {
			continue
		}
		var late *proto.GroupSet
		if step.Owed != nil && !plan.Restored { // offsets do not hold across a restore
			late = creation(sh, step)
		}
		var result proto.Result
		if err := applyWrapped(sh, v, withinLog(sh, step.Command), 0, &result); err != nil {
			return err
		}
		if late != nil {
			if g, _ := sh.Groups.Find(late.Topic, late.Group); g != nil {
				g.Losses.AddExpiredFrom(*step.Owed, late.Start.Kind == proto.StartBeginning)
			}
		}
		if s.Refused == errs.OK && !step.Destructive { // a destructive step fails only if there is nothing to destroy
			s.Refused = result.Code
		}
	}
	sh.Documents.SetSeal(name, s)
	if t := sh.Topics.ByName[name]; t != nil && s.Mode == seal.Open {
		sh.Topics.ScheduleDrop(t)
	}
	return nil
}

// creation returns a step's command if that sets a group which does not exist, and otherwise nil.
func creation(sh *shard.Shard, step seal.Step) *proto.GroupSet {
	decoded, _ := proto.DecodeCommand(step.Command)
	if set, ok := decoded.(*proto.GroupSet); ok {
		if g, _ := sh.Groups.Find(set.Topic, set.Group); g == nil {
			return set
		}
	}
	return nil
}

// withinLog moves a group's start to the end of the log if it lies beyond that, as it does in a restored
// cell. The group would otherwise skip messages that are yet to be published.
func withinLog(sh *shard.Shard, command []byte) []byte {
	decoded, _ := proto.DecodeCommand(command)
	if set, ok := decoded.(*proto.GroupSet); ok && set.Start.Kind == proto.StartID {
		if t := sh.Topics.ByName[set.Topic]; t == nil || proto.Less(t.LastID(), set.Start.ID) {
			set.Start = proto.Start{Kind: proto.StartEnd}
			return set.AppendTo(nil)
		}
	}
	return command
}

// renewDropLease applies a seal.Renew. After a lapse it resumes the dropping of acknowledged messages.
func renewDropLease(sh *shard.Shard, v *proto.SealView) {
	if !sh.Documents.RenewDropLease(v.Epoch, v.Number) {
		return
	}
	for name := range sh.Documents.SealNames() { // the order does not affect the state
		if t := sh.Topics.ByName[name]; t != nil {
			sh.Topics.ScheduleDrop(t)
		}
	}
}
