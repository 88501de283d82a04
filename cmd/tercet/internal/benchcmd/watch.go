package benchcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/cmd/tercet/internal/benchcmd/target"
	"tercet.dev/tercet/cmd/tercet/internal/cli"
)

// watchRateDefault is the rate on servers that may be in use.
const watchRateDefault = 500

// A watchReport is the result of `bench durability` on running servers.
type watchReport struct {
	Command  string             `json:"command"`
	Version  string             `json:"version"`
	At       time.Time          `json:"at"`
	Server   target.Description `json:"server"`
	Workload bench.Workload     `json:"workload"`
	Balance  bench.Balance      `json:"balance"`
	// Unknown counts the acknowledged messages that were not found, but need not be lost, for the reason in Why.
	Unknown int64  `json:"unknown"`
	Why     string `json:"why,omitempty"`
	// Failed counts the requests that were refused or had an unknown outcome.
	Failed     int64         `json:"failed"`
	FirstError string        `json:"firstError,omitempty"`
	Longest    time.Duration `json:"longest"`
}

// watchRunning keeps a ledger on servers whose faults the user causes.
func (a *app) watchRunning(ctx context.Context, o *durabilityFlags, w bench.Workload) (err error) {
	http, valkey, err := o.Resolve(a.App)
	if err != nil {
		return err
	}
	ctx, cancel := a.Interruptible(ctx)
	defer cancel()
	var port target.Port = valkey
	if http != nil {
		defer http.Close()
		port, err = http, http.Open(ctx)
	} else if err = valkey.Open(ctx); err != nil {
		err = cli.WithExit(cli.ExitUnavailable, err)
	}
	if err != nil {
		return ended(ctx, err)
	}
	entry := int64(w.Size + target.EntryOverhead)
	w.Warmup, w.Limit = 0, int64(o.Bytes)/entry
	bytes := int64(o.Bytes)
	if w.Rate > 0 {
		bytes = min(bytes, entry*(int64(w.Rate*w.Duration.Seconds())+int64(w.Publishers)))
	}
	names := target.NewNames(port, target.NewPrefix())
	if err := names.Check(ctx, bytes); err != nil {
		return ended(ctx, cli.WithExit(cli.ExitPrecondition, err))
	}
	w.Topic = names.Next()
	fmt.Fprintln(a.Err, watchStatement(w, bytes))
	r, err := a.watch(ctx, http, valkey, w)
	if err = errors.Join(err, names.RemoveAll(ctx)); r == nil {
		return interrupted(ctx, err)
	}
	r.Command, r.Version, r.Server = commandLine(), a.Version, port.Describe()
	return errors.Join(a.Print(r, r.text), r.check(), err)
}

func watchStatement(w bench.Workload, bytes int64) string {
	rate, end := "at full speed", w.Duration.String()
	if w.Rate > 0 {
		rate = "at " + bench.FormatCount(w.Rate) + " a second"
		if full := time.Duration(float64(w.Limit) / w.Rate * float64(time.Second)); full < w.Duration {
			end = full.Round(time.Second).String() + ", when they reach --bytes"
		}
	}
	return fmt.Sprintf("%d clients publish messages of %s %s for %s: at most %s, in %s, which is then deleted.\nKill nodes or fail over now.",
		w.Publishers, bench.FormatBytes(int64(w.Size)), rate, end, bench.FormatBytes(bytes), w.Topic)
}

// watch runs the load at the one port that is set, and reads it back.
func (a *app) watch(ctx context.Context, http *target.HTTP, valkey *target.Valkey, w bench.Workload) (*watchReport, error) {
	r := &watchReport{At: time.Now(), Workload: w}
	var s *bench.Subject
	via, evicted := bench.ViaRESP, func() bool { return false }
	if http != nil {
		s, via = http.Subject()
	} else {
		s, evicted = valkey.WithReplicas(), sync.OnceValue(valkey.WatchEvictions(ctx))
		defer evicted()
	}
	watch, err := bench.RunWatch(ctx, s, via, w, a.progress())
	if err != nil {
		return nil, err
	}
	fmt.Fprintln(a.Err, "The load has ended. Reading every message back.")
	var doubt error
	if http != nil {
		r.Balance, doubt = http.ReadBack(ctx, watch, w.Topic)
	} else {
		r.Balance, doubt = valkey.ReadBack(ctx, watch)
	}
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	if doubt == nil && evicted() {
		doubt = errors.New("the server has evicted keys, and may have evicted these")
	}
	if doubt != nil && r.Balance.Lost > 0 {
		r.Unknown, r.Why, r.Balance.Lost = r.Balance.Lost, target.Printable(strings.ReplaceAll(doubt.Error(), "\n", "; ")), 0
	}
	r.Longest = watch.LongestPause
	for _, n := range watch.Result.Failed {
		r.Failed += n
	}
	if watch.FirstError != nil {
		r.FirstError = target.Cause(watch.FirstError)
	}
	return r, nil
}

func (r *watchReport) check() error {
	switch {
	case r.Balance.Lost > 0:
		return fmt.Errorf("%d acknowledged messages are lost", r.Balance.Lost)
	case r.Unknown > 0:
		return cli.WithExit(cli.ExitUnavailable, fmt.Errorf("it is unknown whether %d acknowledged messages are lost", r.Unknown))
	case r.Balance.Acknowledged == 0:
		return cli.WithExit(cli.ExitUnavailable, errors.New("no message was acknowledged"))
	}
	return nil
}

func (r *watchReport) text(w io.Writer) error {
	count := func(n int64) string { return bench.FormatCount(float64(n)) }
	rows := [][]string{
		{"server", r.Server.Name + " at " + strings.Join(r.Server.Addresses, ", ")},
		{"acknowledged", count(r.Balance.Acknowledged) + ", each " + r.Server.Acknowledgement},
		{"lost", count(r.Balance.Lost)},
	}
	if r.Unknown > 0 {
		rows = append(rows, []string{"unknown", count(r.Unknown) + ", because " + r.Why})
	}
	rows = append(rows, []string{"duplicated", count(r.Balance.Duplicates)}, []string{"longest pause", fmt.Sprintf("%.2f s", r.Longest.Seconds())})
	if r.Failed > 0 {
		rows = append(rows,
			[]string{"failed", count(r.Failed) + " requests, which were not repeated"},
			[]string{"unacknowledged", count(r.Balance.Unacknowledged) + " stored, although their request failed or the end of the run interrupted it"},
			[]string{"first error", r.FirstError})
	}
	return cli.Table(w, rows)
}
