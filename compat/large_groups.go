package compat

import (
	"slices"

	"tercet.dev/tercet/compat/internal/argv"
	"tercet.dev/tercet/compat/internal/staging"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/contract/large"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/kv"
	"tercet.dev/tercet/raft"
)

// largeTopics is empty if the backend does not report them.
func (s *Server) largeTopics() large.Topics {
	if source, ok := s.keys.(large.Source); ok {
		return source.LargeTopics()
	}
	return nil
}

// namesBusyStream is streamcmd.MayWait for a transaction in a database.
func (t *transaction) namesBusyStream(topics large.Topics, db uint8) bool {
	busy := func(arg []byte) bool { return topics[kv.Qualify(int(db), argv.View(arg))]&large.Busy != 0 }
	return len(topics) > 0 && slices.ContainsFunc(t.commands, func(q queued) bool {
		return q.spec.Group == "stream" && slices.ContainsFunc(q.args[1:], busy)
	})
}

// deleteConsumerInSteps runs XGROUP DELCONSUMER as several commands, and adds up their counts.
func deleteConsumerInSteps(cmd engine.StreamGroup, propose func([]byte, *staging.Uploads) (raft.Reply, error)) (engine.Result, error) {
	cmd.OneStep = true
	for dropped := int64(0); ; {
		r, err := propose(cmd.AppendTo(nil), nil)
		switch {
		case dropped > 0 && (err != nil || r.Code != errs.OK): // it must not say that nothing has happened
			return engine.Result{}, errs.Of(errs.OutcomeUnknown)
		case err != nil || r.Next == 0:
			r.Count += dropped
			return r.Result, err
		}
		dropped += r.Count
	}
}
