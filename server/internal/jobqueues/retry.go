package jobqueues

import (
	"context"
	"slices"

	"tercet.dev/tercet/compat"
	"tercet.dev/tercet/internal/errs"
)

const (
	// A batch is one script, which other writes may wait for. It ends at batchJobsMax jobs, or once it has batchBytes.
	batchJobsMax = 100
	batchBytes   = 128 << 10
	// retriedBytesMax bounds a job that travels in the script's arguments, so that a batch fits a log entry.
	retriedBytesMax = 256 << 10
)

// A retrier retries the failed jobs of one queue.
type retrier struct {
	// refusal is set if it can retry none.
	refusal string
	// script gets the queue's input, followed by that of each job. It replies with a list that has 1 for each job that it has retried,
	// and 0 for one that is no longer failed. If the queue has changed so that it must retry none, the list is empty.
	script string
	input
	// prepare returns a job's input, or why it is refused.
	prepare func(r *record) (_ input, refusal string)
}

// An input is some keys and arguments of a script.
type input struct{ keys, args []string }

func retrierOf(k *keys, p place) retrier {
	if p.framework.retrier == nil {
		return retrier{refusal: "Tercet retries only the jobs of BullMQ and Sidekiq"}
	}
	return p.framework.retrier(k, p.root, p.name)
}

// admit sets a job's input, or returns why it is refused.
func (t *retrier) admit(k *keys, r *record) (refusal string) {
	if t.refusal != "" {
		return t.refusal
	}
	r.input, refusal = t.prepare(r)
	if slices.ContainsFunc(t.keys, k.onUpstream) || slices.ContainsFunc(r.keys, k.onUpstream) {
		return "some of the queue's keys are on the upstream"
	}
	return refusal
}

// retry runs the step, and retries its matches in one script. It returns the IDs of those that were retried or, after an error, may have been.
func (s *step) retry(ctx context.Context) (ids []string, _ error) {
	var batch []*record
	size := 0
	s.run(func(r *record) bool {
		if r.Refusal == nil {
			batch, ids = append(batch, &record{element: element{score: r.score}, input: r.input}), append(ids, cut(r.ID, searchBytesMax))
			for _, word := range slices.Concat(r.keys, r.args) {
				size += len(word)
			}
		}
		return len(batch) < batchJobsMax && size < batchBytes
	})
	if len(batch) == 0 {
		return nil, nil
	}
	t := *s.retrier()
	for _, r := range batch {
		t.keys, t.args = append(t.keys, r.keys...), append(t.args, r.args...)
		if r.score == s.at.from { // the job leaves its score, so the cursor must no longer skip it
			s.at.skip--
		}
	}
	reply, err := compat.Eval(ctx, s.k.Node, s.k.db, t.script, t.keys, t.args)
	if err != nil {
		return ids, err
	}
	if len(reply.Items) != len(batch) {
		return nil, errs.New(errs.Precondition, "the queue's version has changed, or one of its keys has another type")
	}
	var retried []string
	for i, item := range reply.Items {
		if item.Int == 1 {
			retried = append(retried, ids[i])
		}
	}
	s.out.Retried = int64(len(retried))
	return retried, nil
}
