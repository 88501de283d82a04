package benchcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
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
	// Eviction is set if the load was stopped for one.
	Eviction *target.Eviction `json:"eviction,omitempty"`
	// Warnings say what the server hides, and how that has changed the run.
	Warnings []string `json:"warnings,omitempty"`

	timeline bench.Timeline
}

// watchRunning keeps a ledger on servers whose faults the user causes.
func (a *app) watchRunning(ctx context.Context, o *durabilityFlags, w bench.Workload) (err error) {
	http, valkey, err := o.Resolve(a.App)
	if err != nil {
		return err
	}
	loading, ctx, cancel := a.interruptibleTwice(ctx)
	defer cancel()
	if http != nil {
		defer http.Close()
	}
	port, names, warnings, err := a.prepareWatch(loading, o, http, valkey, &w)
	if err != nil {
		return unverified(loading, err)
	}
	r, err := a.watch(loading, ctx, http, valkey, w)
	err = errors.Join(err, names.RemoveAll(ctx))
	if r == nil {
		return unverified(ctx, err)
	}
	r.Command, r.Version, r.Server, r.Warnings = commandLine(), a.Version, port.Describe(), warnings
	return errors.Join(a.Print(r, r.text), writeHTML(o.html, r.page()), r.check(), err)
}

// prepareWatch opens and checks the one port that is set, names and limits the workload, and announces it.
func (a *app) prepareWatch(
	ctx context.Context, o *durabilityFlags, http *target.HTTP, valkey *target.Valkey, w *bench.Workload,
) (port target.Port, names *target.Names, warnings []string, err error) {
	prefix := target.NewPrefix()
	if http != nil {
		port, err = http, http.Open(ctx)
	} else if port, err = valkey, valkey.Open(ctx, prefix); err != nil {
		err = cli.WithExit(cli.ExitUnavailable, err)
	}
	if err != nil {
		return nil, nil, nil, err
	}
	entry := int64(w.Size + target.EntryOverhead)
	bytes, limited, err := o.Allowance(entry, valkey)
	if err != nil {
		return nil, nil, nil, err
	}
	w.Warmup, w.Limit = 0, bytes/entry
	// The load must outlast the user's faults.
	if fits := float64(w.Limit) / w.Duration.Seconds(); limited != "" && !o.rateGiven && fits < w.Rate {
		w.Rate = fits
		limited += fmt.Sprintf(" The rate is lowered to %.3g writes a second, so a fault has fewer to lose.", fits)
	}
	if w.Rate > 0 {
		bytes = min(bytes, entry*(int64(w.Rate*w.Duration.Seconds())+int64(w.Publishers)))
	}
	names = target.NewNames(port, prefix)
	if err := names.Check(ctx, bytes); err != nil {
		return nil, nil, nil, cli.WithExit(cli.ExitPrecondition, err)
	}
	w.Topic = names.Next()
	if limited != "" {
		warnings = append(warnings, limited)
	}
	warnings = append(warnings, target.EvictionWarnings(valkey)...)
	for _, warning := range warnings {
		fmt.Fprintln(a.Err, warning)
	}
	fmt.Fprintln(a.Err, "The server is", port.Describe().Location()+".")
	fmt.Fprintln(a.Err, watchStatement(*w, bytes))
	return port, names, warnings, nil
}

func watchStatement(w bench.Workload, bytes int64) string {
	rate, end := "at full speed", w.Duration.String()
	if w.Rate > 0 {
		rate = "at " + bench.FormatCount(w.Rate) + " a second"
		if full := time.Duration(float64(w.Limit) / w.Rate * float64(time.Second)); full < w.Duration {
			end = full.Round(time.Second).String() + ", when they reach --bytes"
		}
	}
	return fmt.Sprintf("%d clients publish messages of %s %s for %s: at most %s, in %s, which is then deleted.\n"+
		"Kill nodes or fail over now. Ctrl-C ends the load early, and still counts what is lost.",
		w.Publishers, bench.FormatBytes(int64(w.Size)), rate, end, bench.FormatBytes(bytes), w.Topic)
}

// watch runs the load at the one port that is set, until loading ends at the latest, and reads it back.
func (a *app) watch(loading, ctx context.Context, http *target.HTTP, valkey *target.Valkey, w bench.Workload) (*watchReport, error) {
	r := &watchReport{At: time.Now(), Workload: w}
	var s *bench.Subject
	via := bench.ViaRESP
	if http != nil {
		s, via = http.Subject()
	} else {
		s = valkey.WithReplicas()
	}
	evictions := target.WatchEvictions(ctx, valkey)
	defer func() { _ = evictions.Stop() }() // for an aborted run, which has no report
	loading, cancel := evictions.Until(loading)
	defer cancel()
	watch, err := bench.RunWatch(ctx, loading.Done(), s, via, w, a.progress())
	if err != nil {
		return nil, err
	}
	fmt.Fprintln(a.Err, "The load has ended. Reading every message back; a second Ctrl-C aborts that.")
	var doubt error
	if http != nil {
		r.Balance, doubt = http.ReadBack(ctx, watch, w.Topic)
	} else {
		r.Balance, doubt = valkey.ReadBack(ctx, watch)
	}
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	r.Eviction, r.timeline = evictions.Stop(), watch.Timeline
	if doubt == nil && r.Eviction != nil && r.Eviction.CanIncludeOurs() {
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
	case r.Eviction != nil:
		return cli.WithExit(cli.ExitPrecondition, r.Eviction)
	case r.Balance.Acknowledged == 0:
		return cli.WithExit(cli.ExitUnavailable, errors.New("no message was acknowledged"))
	}
	return nil
}

func (r *watchReport) text(w io.Writer) error {
	rows := [][]string{
		{"server", r.Server.Location()},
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
	if r.Eviction != nil {
		rows = append(rows, []string{"WARNING", r.Eviction.Error()})
	}
	for _, warning := range r.Warnings {
		rows = append(rows, []string{"WARNING", warning})
	}
	return cli.Table(w, rows)
}
