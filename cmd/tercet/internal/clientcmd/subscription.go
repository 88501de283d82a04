package clientcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/input/routefile"
	"tercet.dev/tercet/internal/input/userfile"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

func (a *app) subscriptionCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "subscription",
		Aliases: []string{"sub"},
		Short:   "Push messages to HTTP endpoints",
		GroupID: cli.GroupEveryday,
		Long: `A subscription pushes the messages of a topic, or of all topics with a prefix, to a URL on behalf of one
consumer group. See docs/push.md.`,
		Example: cli.Examples(`
			tercet subscription create orders --group billing --url https://app.example.com/api/queues/billing
			tercet subscription list
			tercet subscription show sub_abc`),
	}
	cmd.AddCommand(a.subscriptionCreate(), a.subscriptionList(), a.subscriptionShow(), a.subscriptionDelete(), a.subscriptionRotate(), a.subscriptionDrain(), a.subscriptionHandOver())
	return cmd
}

// wholeTime is the value of a flag for a time in whole seconds: 90, or 1m30s.
type wholeTime int64

// String implements pflag.Value.
func (s *wholeTime) String() string {
	if *s == 0 {
		return "0" // what pflag knows as no default
	}
	return (time.Duration(*s) * time.Second).String()
}

// Set implements pflag.Value.
func (s *wholeTime) Set(text string) error {
	if n, err := strconv.ParseInt(text, 10, 64); err == nil {
		*s = wholeTime(n)
		return nil
	}
	d, err := userfile.ParseDuration(text)
	if err != nil || d%time.Second != 0 {
		return errors.New("want whole seconds, such as 90, 1m30s or 30d")
	}
	*s = wholeTime(d / time.Second)
	return nil
}

// Type implements pflag.Value.
func (s *wholeTime) Type() string { return "time" }

func (a *app) subscriptionCreate() *cobra.Command {
	var c cli.Connection
	var s wire.Subscription
	var n struct{ inline, batch int64 }
	retry, lease, timeout := wholeTime(60), wholeTime(60), wholeTime(1800)
	var retryMax wholeTime
	given, registerSettings := settingFlags(settings.Subscriptions(), "default")
	var files struct{ secret, token, cert, key, ca string }
	var flags *pflag.FlagSet
	cmd := &cobra.Command{
		Use:   "create TOPIC",
		Short: "Create a subscription, or replace the one of the same topic, group and deployment",
		Long: `Creates a subscription. TOPIC is a name, or a prefix followed by *. The subscription is active when the
command returns, or after --initial-delay. It takes the settings that you omit from its group.

A new subscription gets a random secret that signs its pushes (Standard Webhooks). The secret is printed
only once. Your own secrets are read from files, to keep them out of the shell's history.`,
		Example: cli.Examples(`
			tercet subscription create orders --group billing --url https://app.example.com/api/queues/billing
			tercet subscription create 'order-*' --group audit --url https://app.example.com/audit --max-concurrency 8
			tercet subscription create orders --group billing --url https://x.example.com/b --deployment dpl_1 -o json | jq -r .secret`),
		Args: cobra.ExactArgs(1),
		RunE: a.WithClient(&c, func(ctx context.Context, cl *api.Client, args []string) error {
			s.Topic = args[0]
			if err := setSettings(&s, given); err != nil {
				return cli.Usage(err)
			}
			for name, f := range map[string]struct {
				from *int64
				to   **int64
			}{
				"retry-after": {(*int64)(&retry), &s.RetryAfterSeconds}, "batch-size": {&n.batch, &s.BatchSize}, "inline-bytes": {&n.inline, &s.InlineBytesMax},
				"retry-after-max": {(*int64)(&retryMax), &s.RetryAfterMaxSeconds},
				"lease":           {(*int64)(&lease), &s.LeaseSeconds}, "answer-timeout": {(*int64)(&timeout), &s.TimeoutSeconds},
			} {
				if flags.Changed(name) {
					*f.to = f.from
				}
			}
			for _, f := range []struct {
				flag, file string
				to         *string
				read       func(file string) (string, error)
			}{
				{"--secret-file", files.secret, &s.Secret, userfile.Secret}, {"--bearer-token-file", files.token, &s.BearerToken, userfile.Secret},
				{"--client-cert", files.cert, &s.ClientCertificate, readPEM}, {"--client-key", files.key, &s.ClientKey, readPEM},
				{"--endpoint-ca", files.ca, &s.CACertificate, readPEM},
			} {
				if f.file == "" {
					continue
				}
				content, err := f.read(f.file)
				if err != nil {
					return cli.Usage(fmt.Errorf("%s: %w", f.flag, err))
				}
				*f.to = content
			}
			out, err := cl.CreateSubscription(ctx, s, false)
			if err != nil {
				return err
			}
			if len(given) > 0 {
				a.warn(subscriptionWarnings(&s, (&planner{cl: cl}).groupsOf(ctx, &s), given))
			}
			if flags.Changed("deployment") && s.DeploymentID == "" {
				a.Note("WARNING: --deployment is empty, so the subscription takes the messages of every deployment; if that is meant, leave it out")
			}
			text := out.ID + " " + out.Change
			if out.Secret != "" {
				text += "\nsecret " + out.Secret + " (shown only now)"
			}
			return a.Printf(settings.Subscription(&out), "%s\n", text)
		}),
	}
	c.Register(cmd)
	flags = cmd.Flags()
	flags.StringVar(&s.ConsumerGroup, "group", "", "consumer `group` (required)")
	flags.StringVar(&s.URL, "url", "", "`URL` that messages are sent to (required)")
	flags.StringVar(&s.DeploymentID, "deployment", "", "only messages of this deployment `ID`")
	cli.HandlesEmpty(flags, "deployment")
	flags.StringVar(&s.Type, "type", wire.PushV2Beta, "request format: queue/v2beta, or queue/v1beta, which never includes the payload")
	flags.Var(&retry, "retry-after", "`time` to wait before retrying a failed delivery")
	flags.Var(&retryMax, "retry-after-max", "double the retry delay with each delivery, up to this `time` (default: a fixed delay)")
	flags.StringVar(&s.Start, "start", "", "`position` of a new group: beginning or end (default: beginning)")
	registerSettings(flags)
	flags.Int64Var(&n.inline, "inline-bytes", 256<<10, "largest payload in `bytes` to include in the request; 0 for none")
	flags.Int64Var(&n.batch, "batch-size", 0, "send CloudEvents batches of up to this `number` of messages, 1 to 100; the response settles each (default: one message per request)")
	flags.Var(&lease, "lease", "initial lease `time` of a pushed message")
	flags.Var(&timeout, "answer-timeout", "`time` to wait for the endpoint's response")
	flags.BoolVar(&s.Paused, "paused", false, "create the subscription paused")
	flags.StringVar(&files.secret, "secret-file", "", "`file` with the signing secret (whsec_…) instead of a random one")
	flags.StringVar(&files.token, "bearer-token-file", "", "`file` with a token to send in the Authorization header")
	flags.StringVar(&files.cert, "client-cert", "", "PEM `file` with a certificate to present to the endpoint")
	flags.StringVar(&files.key, "client-key", "", "PEM `file` with the certificate's key")
	flags.StringVar(&files.ca, "endpoint-ca", "", "PEM `file` with the CA of the endpoint's certificate, instead of the system's")
	_ = cmd.MarkFlagRequired("group") // there is such a flag
	_ = cmd.MarkFlagRequired("url")
	return cmd
}

func (a *app) subscriptionList() *cobra.Command {
	return a.verb("list", "List subscriptions and the state of their endpoints", "", `
			tercet subscription list
			tercet subscription list -o json | jq -r 'select(.state.breaker=="open") | .url'
			tercet subscription list -o json | jq -r 'select(.source=="dev") | .id'`, cobra.NoArgs, nil,
		func(ctx context.Context, cl *api.Client, _ []string) error {
			all, err := cl.ListSubscriptions(ctx, a.Output == cli.OutputJSON)
			if err != nil {
				return err
			}
			if a.Output == cli.OutputJSON {
				for i := range all {
					if err := a.Print(settings.Subscription(&all[i]), nil); err != nil {
						return err
					}
				}
				return nil
			}
			if len(all) == 0 {
				a.Note("no subscriptions")
				return nil
			}
			rows := [][]string{{"ID", "TOPIC", "GROUP", "DEPLOYMENT", "STATE", "IN FLIGHT", "FAILED", "URL"}}
			for _, s := range all {
				state, inflight, failed := "?", "?", "?"
				if t := s.State; t != nil {
					state, inflight, failed = t.State, strconv.Itoa(t.Inflight), strconv.FormatUint(t.Failed, 10)
				}
				if s.Retiring {
					state += ",retiring"
				}
				rows = append(rows, []string{s.ID, s.Topic, routefile.Label(s.ConsumerGroup), orDash(s.DeploymentID), state, inflight, failed, s.URL})
			}
			return cli.Table(a.Out, rows)
		})
}

func orDash(s string) string { return cmp.Or(s, "-") }

func (a *app) subscriptionShow() *cobra.Command {
	return a.verb("show ID", "Show one subscription: its settings, and the state of its endpoint", "", `
			tercet subscription show sub_abc
			tercet subscription show sub_abc -o json | jq .state
			tercet subscription show sub_abc --server https://queue.example.com:7300`, cobra.ExactArgs(1), nil,
		func(ctx context.Context, cl *api.Client, args []string) error {
			s, err := cl.Subscription(ctx, args[0])
			if err != nil {
				return err
			}
			return a.Print(settings.Subscription(&s), func(w io.Writer) error { return showSubscription(w, &s) })
		})
}

func showSubscription(w io.Writer, s *wire.Subscription) error {
	if s.Effective != nil {
		s = new(*s)
		settings.Subscriptions().Copy(s, s.Effective)
	}
	resolved := func(name, text string) string {
		if s.Effective == nil && settings.Groups.Find(name).Get(s).IsZero() {
			return "each group's; see tercet group show"
		}
		return text
	}
	rows := [][]string{
		{"id", s.ID}, {"topic", s.Topic}, {"consumer group", routefile.Label(s.ConsumerGroup)},
		{"deployment", orDash(s.DeploymentID)}, {"url", s.URL}, {"type", s.Type},
		{"retry after", seconds(s.RetryAfterSeconds)}, {"initial delay", resolved("initialDelaySeconds", seconds(s.InitialDelaySeconds))},
		{"max concurrency", resolved("maxConcurrency", bound(s.MaxConcurrency))}, {"max deliveries", resolved("maxDeliveries", bound(s.MaxDeliveries))},
		{"then", resolved("park", afterDeliveries(s))}, {"inline up to", bound(s.InlineBytesMax) + " bytes"},
		{"ordered", resolved("ordered", strconv.FormatBool(s.Ordered))}, {"fair", resolved("fair", strconv.FormatBool(s.Fair))},
		{"key concurrency", resolved("keyConcurrency", bound(s.KeyConcurrency))},
		{"lease", seconds(s.LeaseSeconds)}, {"answer within", seconds(s.TimeoutSeconds)}, {"source", orDash(s.Source)}, {"created", s.CreatedAt}, {"changed", s.ChangedAt},
	}
	for _, setting := range settings.Subscriptions().InExtra() {
		rows = append(rows, []string{strings.ToLower(setting.Label), resolved(setting.Name, settingText(setting, s))})
	}
	if s.BatchSize != nil {
		rows = append(rows, []string{"batch size", bound(s.BatchSize)})
	}
	add := func(name, value string) {
		if value != "" {
			rows = append(rows, []string{name, value})
		}
	}
	add("headers", headerNames(s))
	if s.RetryAfterMaxSeconds != nil {
		add("retry after at most", seconds(s.RetryAfterMaxSeconds))
	}
	if s.Retiring {
		add("retiring", "deleted once its deployment has retired")
	}
	if t := s.State; t != nil {
		add("state", t.State)
		add("blocked by", t.BlockedReason)
		add("breaker", t.Breaker)
		add("open since", t.OpenSince)
		add("next probe", t.NextProbe)
		add("in flight", fmt.Sprintf("%d of %d", t.Inflight, t.Limit))
		if t.Stalled > 0 {
			add("stalled", fmt.Sprintf("%d: no response before the lease expired", t.Stalled))
		}
		add("oldest since", t.OldestPushAt)
		add("topics", strconv.Itoa(t.Topics))
		add("requests", fmt.Sprintf("%d: %d succeeded, %d failed", t.Requests, t.Succeeded, t.Failed))
		if t.RecentFailed > 0 {
			add("recently failed", fmt.Sprintf("%d of the last %d", t.RecentFailed, t.RecentRequests))
		}
		add("last push", t.LastPushAt)
		if t.LastError != "" {
			add("last error", t.LastErrorAt+" "+t.LastError)
		}
	} else {
		add("state", "? (the leader is unreachable)")
	}
	return cli.Table(w, rows)
}

// afterDeliveries says what becomes of a message after its last delivery.
func afterDeliveries(s *wire.Subscription) string {
	switch {
	case s.Park == settings.Off:
		return "dropped"
	case s.ParkedRetentionSeconds != nil:
		return "parked for " + seconds(s.ParkedRetentionSeconds) + " at least"
	}
	return "parked"
}

func seconds(v *int64) string {
	if v == nil {
		return "-"
	}
	return (time.Duration(*v) * time.Second).String()
}

func bound(v *int64) string {
	if v == nil {
		return "-"
	}
	return strconv.FormatInt(*v, 10)
}

func (a *app) subscriptionDelete() *cobra.Command {
	return a.verb("delete ID...", "Delete subscriptions", `Deletes subscriptions at once, and says which messages they leave behind. Their consumer groups remain, so
a subscription that is created again resumes where this one stopped.`, `
			tercet subscription delete sub_abc
			tercet subscription delete sub_abc sub_def
			tercet subscription list -o json | jq -r 'select(.deploymentId=="dpl_1") | .id' | xargs tercet subscription delete`, cobra.MinimumNArgs(1), nil,
		func(ctx context.Context, cl *api.Client, args []string) error {
			for _, id := range args {
				left := leftBehind(ctx, cl, id)
				if err := cl.DeleteSubscription(ctx, id); err != nil {
					return err
				}
				a.Note("deleted %s", id)
				if left != "" {
					a.Note("WARNING: %s", left)
				}
			}
			return nil
		})
}

func (a *app) subscriptionRotate() *cobra.Command {
	var c cli.Connection
	var file string
	var overlap time.Duration
	cmd := &cobra.Command{
		Use:   "rotate ID",
		Short: "Give a subscription a new signing secret",
		Long: `Gives a subscription a new signing secret and prints it. During --overlap, pushes are signed with both
secrets, so you can update the endpoint without failures.`,
		Example: cli.Examples(`
			tercet subscription rotate sub_abc
			tercet subscription rotate sub_abc --overlap 1h
			tercet subscription rotate sub_abc --overlap 0s --secret-file new.txt`),
		Args: cobra.ExactArgs(1),
		RunE: a.WithClient(&c, func(ctx context.Context, cl *api.Client, args []string) error {
			if err := cli.WholeSeconds("--overlap", overlap); err != nil {
				return err
			}
			s := int64(overlap / time.Second)
			r := wire.RotateSecret{OverlapSeconds: &s}
			if file != "" {
				content, err := userfile.Secret(file)
				if err != nil {
					return cli.Usage(fmt.Errorf("--secret-file: %w", err))
				}
				r.Secret = content
			}
			out, err := cl.RotateSecret(ctx, args[0], r)
			if err != nil {
				return err
			}
			return a.Printf(settings.Subscription(&out), "%s\n", out.Secret)
		}),
	}
	c.Register(cmd)
	cmd.Flags().DurationVar(&overlap, "overlap", 24*time.Hour, "how long the old secret is used beside the new one")
	cmd.Flags().StringVar(&file, "secret-file", "", "`file` with the new secret (whsec_…) instead of a random one")
	return cmd
}

// errNotDrained ends a drain that found something left.
var errNotDrained = errors.New("messages of the deployment are left")

func (a *app) subscriptionDrain() *cobra.Command {
	var c cli.Connection
	var wait time.Duration
	cmd := &cobra.Command{
		Use:   "drain DEPLOYMENT",
		Short: "Show the messages that a deployment has yet to process",
		Long: `For each group that the deployment subscribes to, prints how many of its messages are delayed,
undelivered, unacknowledged and parked. The exit code is 4 while any remain. It is safe to stop a deployment
once nothing publishes to it and none remain. --wait ends early if only dead letters remain.

For a deployment from a manifest with a source, polling groups count too, as do other deployments' messages
that are pushed to its URL. Its own no longer count once it has retired.`,
		Example: cli.Examples(`
			tercet subscription drain dpl_1
			tercet subscription drain dpl_1 -o json | jq .groups
			tercet subscription drain dpl_1 --wait 10m && stop-old-deployment`),
		Args: cobra.ExactArgs(1),
		RunE: a.WithClient(&c, func(ctx context.Context, cl *api.Client, args []string) error {
			until := time.Now().Add(wait)
			d, err := cl.DrainDeployment(ctx, args[0])
			for err == nil && !d.Drained && !onlyParked(&d) && !unneeded(&d) && time.Now().Before(until) {
				if !syncutil.Sleep(ctx, time.Second) {
					return context.Cause(ctx)
				}
				before := d
				if d, err = cl.DrainDeployment(ctx, args[0]); isNotFound(err) || err == nil && retired(&before, &d) {
					d, err = wire.DeploymentDrain{DeploymentID: args[0], Drained: true, Groups: []wire.DrainGroup{}}, nil
				}
			}
			if err != nil {
				return err
			}
			findings := a.targetFindings(d.Findings)
			err = a.Print(d, func(w io.Writer) error {
				if d.Drained && len(d.Groups) == 0 {
					_, err := fmt.Fprintln(w, "nothing is left")
					return err
				}
				rows := [][]string{{"TOPIC", "GROUP", "DELAYED", "NEVER DELIVERED", "NOT ACKNOWLEDGED", "PARKED"}}
				for _, g := range d.AllGroups() {
					rows = append(rows, []string{g.Topic, routefile.Label(g.ConsumerGroup),
						strconv.FormatUint(g.Delayed, 10), strconv.FormatUint(g.Ready, 10), strconv.FormatUint(g.Unsettled, 10), strconv.FormatUint(g.Parked, 10)})
				}
				return cli.Table(w, rows)
			})
			a.showFindings(findings)
			if unneeded(&d) {
				a.Note("%s has retired", args[0])
			} else if err == nil && !d.Drained {
				err = cli.WithExit(cli.ExitPrecondition, errNotDrained)
			}
			return err
		}),
	}
	c.Register(cmd)
	cmd.Flags().DurationVar(&wait, "wait", 0, "how long to wait for the deployment to drain")
	return cmd
}

// retired reports whether a deployment's subscriptions have finished and gone between two counts. The
// second then has only groups that it never subscribed to, such as that of a route which it removed.
func retired(before, after *wire.DeploymentDrain) bool {
	return after.State == "" && before.Retiring && !after.Retiring && !slices.ContainsFunc(after.Groups, func(g wire.DrainGroup) bool {
		same := func(o wire.DrainGroup) bool { return o.Topic == g.Topic && o.ConsumerGroup == g.ConsumerGroup }
		return g.SubscriptionID != "" || slices.ContainsFunc(before.Groups, same)
	})
}

// unneeded reports whether a deployment has retired, and no message of another is due at its URL.
func unneeded(d *wire.DeploymentDrain) bool {
	return d.State == wire.DeploymentRetired && len(d.Hosted) == 0
}

func onlyParked(d *wire.DeploymentDrain) bool {
	groups := d.AllGroups()
	return len(groups) > 0 && !slices.ContainsFunc(groups, func(g wire.DrainGroup) bool { return g.Delayed+g.Ready+g.Unsettled > 0 })
}

// isNotFound reports an answer that says there is no such thing.
func isNotFound(err error) bool { return errors.Is(err, errs.Of(errs.NotFound)) }
