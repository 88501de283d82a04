package gateway

import (
	"context"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// tasksKey holds what has to be done at topics when time has passed, whoever uses them then: a sorted set of tasks by when they are due.
const tasksKey = probePrefix + "tasks"

// task is what has to be done at a topic: remove messages that were kept for so long, or with age 0 place delayed ones whose time has come.
type task struct {
	age   time.Duration
	topic string
}

func (k task) String() string { return itoa(k.age.Milliseconds()) + " " + k.topic }

func parseTask(s string) (task, bool) {
	age, topic, ok := strings.Cut(s, " ")
	ms, err := strconv.ParseInt(age, 10, 64)
	return task{time.Duration(ms) * time.Millisecond, topic}, ok && err == nil
}

// sweepAges are the ages at which messages are looked at. One that has expired is removed at the next of them: so each entry is read once for each
// age that the topic's retentions need, however they are mixed.
var sweepAges = []time.Duration{
	limits.RetentionMin, 5 * time.Minute, 15 * time.Minute, time.Hour, 6 * time.Hour, limits.RetentionDefault, 3 * 24 * time.Hour, limits.RetentionMax,
}

// sweepAge is the age at which a message of this retention is removed.
func sweepAge(retention time.Duration) time.Duration {
	i, _ := slices.BinarySearch(sweepAges, retention)
	return sweepAges[min(i, len(sweepAges)-1)]
}

const (
	// tasksEvery is how often a gateway asks for tasks that are due: a delayed message may come to native consumers so much later.
	tasksEvery = time.Second
	// tasksMost bounds the tasks that a gateway works on at a time, and taskPatience the time it has for them until another one may have them.
	tasksMost    = 16
	taskPatience = 30 * time.Second
	// tasksTold bounds the tasks that one script enters: serverless caches take less than 4000 arguments.
	tasksTold = 1000
	// othersMost bounds the tasks that a gateway leaves to others, and othersFor is how long it does: rights change.
	othersMost = 500
	othersFor  = 10 * time.Minute
	// sweepEvery keeps a topic in which something expires all the time from being swept all the time.
	sweepEvery = 10 * time.Second
	// sweepMost bounds the entries that one script looks at, and sweepRounds the scripts that a task runs at a time.
	sweepMost   = 100
	sweepRounds = 200
	// sweepSlack is how much the clock by which a message expires may differ from the one that made its ID.
	sweepSlack = 5 * time.Second
)

// tasks take part in what all gateways of an upstream do together.
type tasks struct {
	g  *Gateway
	mu sync.Mutex
	// coming are those to enter in the upstream's list, by when they are due there, and done those to strike out.
	coming map[task]int64
	done   []task
	// others are due at topics that the gateway's user may not touch: other gateways have to do them. since is when the first was met.
	others map[task]bool
	since  time.Time
}

func (t *tasks) init(g *Gateway) {
	t.g, t.coming, t.others = g, make(map[task]int64), make(map[task]bool)
}

// leave has a task done by another gateway.
func (t *tasks) leave(k task) {
	t.plan(k, 0)
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.others) == othersMost {
		clear(t.others)
	}
	if len(t.others) == 0 {
		t.since = time.Now()
	}
	t.others[k] = true
}

// plan has a task done after a time, or before.
func (t *tasks) plan(k task, after time.Duration) { t.planAt(k, t.g.serverNow()+after.Milliseconds()) }

func (t *tasks) planAt(k task, at int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if known, ok := t.coming[k]; !ok || at < known {
		t.coming[k] = at
	}
}

// enter is plan for a task that must be done though this gateway dies now.
func (t *tasks) enter(ctx context.Context, k task, after time.Duration) {
	t.plan(k, after) // again with the next exchange: a failover may take the entry back
	err := t.g.up.current.Load().use(func(c valkey.Client) error {
		return c.Do(ctx, c.B().Arbitrary("ZADD").Keys(tasksKey).Args("LT", itoa(t.g.serverNow()+after.Milliseconds()), k.String()).Build()).Error()
	})
	if err != nil {
		t.g.log.Debug("cannot schedule a maintenance task", "topic", k.topic, "error", err)
	}
}

// run does what is due until the gateway is closed.
func (t *tasks) run() {
	ticker := time.NewTicker(tasksEvery)
	defer ticker.Stop()
	told := ""
	for {
		select {
		case <-t.g.ctx.Done():
			return
		case <-ticker.C:
		}
		err := t.work(t.g.ctx)
		if err == nil {
			told = ""
		} else if t.g.ctx.Err() == nil && err.Error() != told {
			told = err.Error()
			t.g.log.Warn("cannot fetch maintenance tasks: expired messages are not being removed", "key", tasksKey, "error", err)
		}
	}
}

// work does all that is due now.
func (t *tasks) work(ctx context.Context) error {
	for {
		due, err := t.exchange(ctx)
		var working sync.WaitGroup
		for _, k := range due {
			working.Go(func() { t.do(ctx, k) })
		}
		working.Wait()
		if err != nil || len(due) < tasksMost {
			return err
		}
	}
}

// exchange tells the upstream of tasks that are to come or done, and returns some that are due.
func (t *tasks) exchange(ctx context.Context) (due []task, err error) {
	for more := true; more && err == nil && len(due) < tasksMost; {
		t.mu.Lock()
		done := t.done
		t.done = nil
		if time.Since(t.since) > othersFor {
			clear(t.others)
		}
		others := slices.Collect(maps.Keys(t.others))
		coming := make(map[task]int64, min(len(t.coming), tasksTold))
		for k, at := range t.coming {
			if len(coming) == tasksTold {
				break
			}
			coming[k] = at
			delete(t.coming, k)
		}
		more = len(t.coming) > 0
		t.mu.Unlock()

		args := []string{strconv.Itoa(tasksMost - len(due)), itoa(taskPatience.Milliseconds()), strconv.Itoa(len(done)), strconv.Itoa(len(others))}
		for _, k := range slices.Concat(done, others) {
			args = append(args, k.String())
		}
		for k, at := range coming {
			args = append(args, itoa(at), k.String())
		}
		var names []string
		err = t.g.up.call(ctx, true, func(c valkey.Client) (err error) {
			names, err = scriptTasks.Exec(ctx, c, []string{tasksKey}, args).AsStrSlice()
			return err
		})
		if err != nil {
			for k, at := range coming {
				t.planAt(k, at)
			}
			t.mu.Lock()
			t.done = append(t.done, done...)
			t.mu.Unlock()
		}
		for _, name := range names {
			if k, ok := parseTask(name); ok {
				due = append(due, k)
			}
		}
	}
	return due, err
}

// do carries a task out, and plans the next one of its kind if the topic needs it.
func (t *tasks) do(ctx context.Context, k task) {
	work, pause := t.g.expire, sweepEvery
	if k.age == 0 {
		work, pause = t.g.place, 0
	}
	left, err := work(ctx, k)
	switch {
	case ctx.Err() != nil:
		return
	case err != nil && errs.From(err).Code == errs.Conflict: // the key holds something else by now
	case err != nil && errs.From(err).Code == errs.Forbidden:
		t.g.log.Info("no access to the topic: leaving its maintenance to other gateways", "topic", k.topic, "error", err)
		t.leave(k)
	case err != nil:
		t.g.log.Warn("cannot remove expired messages, or place delayed ones", "topic", k.topic, "error", err)
		t.plan(k, sweepEvery)
	case left == 0:
		t.plan(k, 0)
	case left > 0:
		t.plan(k, max(left, pause))
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.done = append(t.done, k)
}

// place has the topic's delayed messages in the stream whose time has come, and returns when the next one's has: 0 for now, negative for never.
func (g *Gateway) place(ctx context.Context, k task) (time.Duration, error) {
	for range sweepRounds {
		var left int64
		err := g.up.call(ctx, true, func(c valkey.Client) (err error) {
			left, err = scriptPlace.Exec(ctx, c, keysOf(k.topic, ""), nil).ToInt64()
			return err
		})
		if err != nil || left != 0 {
			return time.Duration(left) * time.Millisecond, err
		}
	}
	return 0, nil
}

// sweep removes the expired among the messages that have the task's age, with all that groups know of them, and returns when there are more: 0 for
// now, negative for never.
func (g *Gateway) sweep(ctx context.Context, k task) (time.Duration, error) {
	head := []string{itoa((k.age + sweepSlack).Milliseconds()), strconv.Itoa(sweepMost)}
	args := append(head, "")
	for range sweepRounds {
		var place string
		var left int64
		var messages [][]string
		var groups []string
		err := g.up.call(ctx, true, func(c valkey.Client) error {
			answer, err := scriptSweep.Exec(ctx, c, keysOf(k.topic, ""), args).ToArray()
			if err != nil {
				return err
			}
			if len(answer) != 4 {
				return errs.New(errs.Internal, "malformed upstream response to the sweep script: %d elements", len(answer))
			}
			if place, err = answer[0].ToString(); err != nil {
				return err
			}
			if left, err = answer[1].ToInt64(); err != nil {
				return err
			}
			rows, err := answer[2].ToArray()
			if err != nil {
				return err
			}
			messages = messages[:0]
			for _, row := range rows {
				m, err := row.AsStrSlice()
				if err != nil || len(m) != 3 {
					return errs.New(errs.Internal, "malformed message %q in the upstream response to the sweep script: %v", m, err)
				}
				messages = append(messages, m)
			}
			groups, err = answer[3].AsStrSlice()
			return err
		})
		if err != nil || place == "" {
			return time.Duration(left) * time.Millisecond, err
		}
		args = append(head[:2:2], place)
		var known []string
		for _, m := range messages {
			args, known = append(args, m[0], m[1]), append(known, m[0], m[2])
		}
		for _, group := range groups {
			err := g.up.call(ctx, true, func(c valkey.Client) error {
				return scriptForget.Exec(ctx, c, keysOf(k.topic, group), append([]string{group}, known...)).Error()
			})
			if err != nil {
				return 0, err
			}
		}
	}
	return 0, nil
}
