package benchcmd

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/cmd/tercet/internal/benchcmd/target"
	"tercet.dev/tercet/cmd/tercet/internal/cli"
)

// publishToRunning is `bench publish` on the servers that the flags name. Their addresses decide the protocol.
func (a *app) publishToRunning(ctx context.Context, o *target.Flags, plan bench.Plan, given func(flag string) bool) error {
	http, valkey, err := o.Resolve(a.App)
	w, bytes := &plan.Workload, int64(o.Bytes)
	var s *bench.Subject
	switch {
	case err != nil:
		return err
	case http != nil && plan.Via == bench.ViaRESP:
		return cli.Usage(errors.New("--via resp needs the address of a Valkey port, as in --server rediss://HOST:6379"))
	case http != nil:
		s, plan.Via = http.Subject()
	default:
		if bytes, err = a.openForPublish(ctx, o, valkey, w); err != nil {
			return err
		}
		s, plan.Via = valkey.Subject()
	}
	if valkey != nil || given("bytes") { // nothing expires on a Valkey port
		a.limitBytes(w, bytes, given("warmup"))
	} else {
		fmt.Fprintf(a.Err, "%d clients write to %s, which is not deleted. Only --bytes would limit how much.\n", w.Publishers, w.Topic)
	}
	evictions := target.WatchEvictions(ctx, valkey)
	loading, cancel := evictions.Until(context.WithoutCancel(ctx))
	defer cancel()
	plan.Stop = loading.Done()
	r, err := bench.Measure(ctx, s, plan)
	eviction := evictions.Stop()
	if err != nil {
		return ended(ctx, err)
	}
	r.Command = commandLine()
	if eviction != nil {
		err = cli.WithExit(cli.ExitPrecondition, fmt.Errorf("%w, and delete %s", eviction, w.Topic))
	}
	return errors.Join(a.Print(r, r.Text), err)
}

// openForPublish opens a Valkey port, and returns how many bytes the workload may write there.
func (a *app) openForPublish(ctx context.Context, o *target.Flags, valkey *target.Valkey, w *bench.Workload) (int64, error) {
	if err := valkey.Open(ctx, w.TopicName(0)); err != nil {
		return 0, unavailable(ctx, err)
	}
	if valkey.Describe().ClusterMode && w.Topics > 1 && !hasHashTag(w.Topic) {
		return 0, cli.Usage(errors.New("in cluster mode, a workload uses one shard: give --topics a --topic with a hash tag, such as '{bench}'"))
	}
	bytes, limited, err := o.Allowance(int64(w.Batch)*(int64(w.MeanSize())+target.EntryOverhead), valkey)
	if err != nil {
		return 0, err
	}
	if err := valkey.CheckRoom(bytes); err != nil {
		return 0, cli.WithExit(cli.ExitPrecondition, err)
	}
	fmt.Fprintln(a.Err, strings.TrimSpace("The server is "+valkey.Describe().Location()+".\n"+limited))
	for _, warning := range target.EvictionWarnings(valkey) {
		fmt.Fprintln(a.Err, warning)
	}
	return bytes, nil
}

func hasHashTag(key string) bool {
	_, rest, _ := strings.Cut(key, "{")
	return strings.Index(rest, "}") > 0
}

// limitBytes makes a workload end once it has written that many bytes, and says so.
func (a *app) limitBytes(w *bench.Workload, bytes int64, keepWarmup bool) {
	w.Limit = max(int64(w.Batch), bytes/(int64(w.MeanSize())+target.EntryOverhead))
	if !keepWarmup {
		w.Warmup = 0 // it could use up the limit
	}
	fmt.Fprintf(a.Err, "%d clients write at most %s to %s, which is not deleted.\n", w.Publishers, bench.FormatBytes(bytes), w.Topic)
}
