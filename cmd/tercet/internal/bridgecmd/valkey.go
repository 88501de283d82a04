package bridgecmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/valkeycopy"
)

const copyExamples = `
	tercet valkey copy --from redis://localhost:6380 --to redis://localhost:6379
	tercet valkey copy --from rediss://app@master.jobs.use1.cache.amazonaws.com:6379 --from-password-file secret --to node1:6379,node2:6379,node3:6379 --match 'bull:*'
	tercet valkey copy --from localhost:6380 --to localhost:6379 --follow --replace --delete
	tercet valkey copy --from localhost:6379 --to localhost:6380 --replace --delete
	tercet valkey copy --from redis://localhost:6380/2 --to redis://localhost:6379/0 --verify-only -o json`

func (a *app) valkeyCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "valkey",
		Short:   "Copy keys between Valkey, Redis and Tercet",
		GroupID: cli.GroupManage,
		Example: cli.Examples(copyExamples),
	}
	cmd.AddCommand(a.valkeyCopyCommand())
	return cmd
}

func (a *app) valkeyCopyCommand() *cobra.Command {
	var ends endpointOptions
	var o valkeycopy.Options
	var follow bool
	cmd := &cobra.Command{
		Use:   "copy",
		Short: "Copy all keys from one server to another, and compare both",
		Long: `Copies strings, hashes, lists, sets, sorted sets and streams, with their expiry and consumer groups, from
ElastiCache, Valkey or Redis to a Tercet cluster, or the reverse. Either side may be in cluster mode. All
databases are copied, unless --from ends in /NUMBER, and function libraries, unless --match is given.
The source is only read.

With --follow, the source's clients keep running. When the command says so, stop them and press Ctrl-C: it then
copies only the keys that have just changed. Without it, stop them first, because the copy is not a snapshot.

Every key is compared, and the command exits with 4 if one is missing, different or partial. After an interruption,
run it again: a key appears at the destination only when it is complete, and equal keys are skipped.

To update an earlier copy, or to roll back, pass --replace and --delete. Without --force they keep topics
with HTTP messages, delayed messages, dead letters or settings, and delete nothing for an empty source.`,
		Example:     cli.Examples(copyExamples),
		Args:        cobra.NoArgs,
		Annotations: map[string]string{cli.AnnotationCommandLine: "all"},
		RunE:        func(cmd *cobra.Command, _ []string) error { return a.valkeyCopy(cmd.Context(), &ends, o, follow) },
	}
	f := cmd.Flags()
	ends.register(f, "", "`address` of the destination (required); list all nodes of a Tercet cluster: a:6379,b:6379,c:6379")
	f.StringVar(&o.Match, "match", "", "copy only the keys that match this glob `pattern`")
	f.BoolVar(&follow, "follow", false, "keep copying what changes until Ctrl-C, then finish; needs --replace and --delete")
	f.BoolVar(&o.Replace, "replace", false, "overwrite keys that differ at the destination")
	f.BoolVar(&o.Delete, "delete", false, "delete the destination's keys that the source lacks; --match limits them")
	f.BoolVar(&o.Force, "force", false, "let --replace and --delete discard what only Tercet stores, and --delete follow an empty source")
	f.BoolVar(&o.Partial, "partial", false, "accept streams without their delayed messages, dead letters, settings and HTTP metadata")
	f.BoolVar(&o.VerifyOnly, "verify-only", false, "compare both sides, and write nothing")
	return cmd
}

// namesDatabase matches an address that ends in a database number.
var namesDatabase = regexp.MustCompile(`[^/]/\d+/?$`)

func (a *app) valkeyCopy(ctx context.Context, ends *endpointOptions, o valkeycopy.Options, follow bool) error {
	switch {
	case ends.from == "" || ends.to == "":
		return cli.Usage(errors.New("--from and --to are required"))
	case o.VerifyOnly && (o.Replace || o.Delete || follow):
		return cli.Usage(errors.New("--verify-only writes nothing: leave out --replace, --delete and --follow"))
	case follow && (!o.Replace || !o.Delete):
		return cli.Usage(errors.New("--follow overwrites and deletes the destination's keys: pass --replace and --delete, and --match to limit them"))
	case namesDatabase.MatchString(ends.to) && !namesDatabase.MatchString(ends.from):
		return cli.Usage(errors.New("--to names a database, so --from must name one too"))
	}
	if err := ends.sides(ctx); err != nil {
		return err
	}
	o.From, o.To, o.OneDatabase = ends.source, ends.receiving, namesDatabase.MatchString(ends.from)
	if !namesDatabase.MatchString(ends.to) {
		o.To.Database = o.From.Database
	}
	ctx, stop := a.UntilSignal(ctx, hclog.NewNullLogger())
	defer stop()
	bar := &copyBar{app: a, terminal: cli.IsTerminal(a.Err), drawn: time.Now()}
	o.Progress, o.Warn = bar.update, bar.warn
	running := ctx
	if follow {
		running = context.WithoutCancel(ctx)
		o.Follow = &valkeycopy.Follow{Cutover: ctx.Done(), Ready: func() {
			bar.print("The copy has caught up. To cut over, stop the clients of "+o.From.String()+", then press Ctrl-C.", true)
		}}
	}
	report, err := valkeycopy.Run(running, o)
	bar.end()
	switch {
	case errors.Is(err, context.Canceled), err != nil && running.Err() != nil:
		return early(ctx, err)
	case valkeycopy.Unavailable(err):
		return cli.WithExit(cli.ExitUnavailable, err)
	case err != nil:
		return cli.WithExit(cli.ExitPrecondition, err)
	}
	if err := a.Print(report, func(w io.Writer) error { return writeCopyReport(w, report) }); err != nil || report.Equal {
		return err
	}
	if report.Missing+report.Different == 0 && len(report.Libraries.Unequal) == 0 {
		return cli.WithExit(cli.ExitPrecondition, errors.New("some streams were copied only in part: resolve the warnings, or pass --partial"))
	}
	return cli.WithExit(cli.ExitPrecondition, errors.New("the destination differs from the source: stop the clients of both, resolve any warnings, and copy with --replace"))
}

func writeCopyReport(w io.Writer, r valkeycopy.Report) error {
	var b strings.Builder
	for _, d := range r.Differences {
		fmt.Fprintf(&b, "%s: database %d, key %s\n", d.Kind, d.Database, d.Key)
	}
	fmt.Fprintf(&b, "copied %d keys, deleted %d\n", r.Copied, r.Deleted)
	libraries := func(what string, names []string) {
		if len(names) > 0 {
			fmt.Fprintf(&b, "function libraries %s: %q\n", what, names)
		}
	}
	libraries("copied", r.Libraries.Copied)
	libraries("deleted", r.Libraries.Deleted)
	libraries("missing or different", r.Libraries.Unequal)
	libraries("only at the destination", r.Libraries.Extra)
	if r.Partial > 0 {
		fmt.Fprintf(&b, "%d streams have delayed messages, dead letters, settings or HTTP metadata that the copy lacks\n", r.Partial)
	}
	const hidden = "any idempotency keys, retention of single entries and ordering settings"
	if r.Topics > 0 {
		fmt.Fprintf(&b, "%d streams come from Tercet, without %s\n", r.Topics, hidden)
	}
	if r.Discarded > 0 {
		fmt.Fprintf(&b, "%d streams were overwritten or deleted in Tercet, with %s\n", r.Discarded, hidden)
	}
	if r.Equal {
		fmt.Fprintf(&b, "equal: %d keys\n", r.Keys)
	} else if n := len(r.Libraries.Unequal); n > 0 && r.Missing+r.Different == 0 {
		fmt.Fprintf(&b, "not equal: %d of %d function libraries\n", n, r.Libraries.Source)
	} else if r.Missing+r.Different == 0 {
		fmt.Fprintf(&b, "not equal: of %d keys, %d are partial\n", r.Keys, r.Partial)
	} else {
		fmt.Fprintf(&b, "not equal: of %d keys, %d are missing and %d different\n", r.Keys, r.Missing, r.Different)
	}
	if r.Extra > 0 {
		fmt.Fprintf(&b, "%d more keys are only at the destination; --delete removes them\n", r.Extra)
	}
	_, err := io.WriteString(w, b.String())
	return err
}

// copyBar shows progress on stderr: redrawn in place on a terminal, and as a line every five seconds elsewhere.
type copyBar struct {
	app      *app
	terminal bool
	drawn    time.Time
	latest   valkeycopy.Progress
}

func (b *copyBar) update(p valkeycopy.Progress) {
	if p.Comparing != b.latest.Comparing || p.Following != b.latest.Following {
		b.end()
	}
	b.latest = p
	if since := time.Since(b.drawn); since > 5*time.Second || b.terminal && since > 100*time.Millisecond {
		b.draw(!b.terminal)
	}
}

// end draws the last state of a pass, or erases that of a round.
func (b *copyBar) end() {
	if b.latest.Following {
		b.print("", false)
	} else if b.latest.Keys > 0 || b.latest.Bytes > 0 {
		b.draw(true)
	}
}

func (b *copyBar) warn(text string) { b.print("warning: "+text, true) }

func (b *copyBar) draw(newline bool) {
	p, verb := b.latest, "copying  "
	if p.Comparing {
		verb = "comparing"
	}
	b.drawn = time.Now()
	if p.Following {
		b.print(fmt.Sprintf("following: %d changed keys, and %d left for later", p.Keys, p.Postponed), newline)
		return
	}
	filled := int(barWidth * p.Fraction)
	b.print(fmt.Sprintf("%s [%s%s] %3d%%  %d keys  %s", verb, strings.Repeat("#", filled), strings.Repeat(".", barWidth-filled),
		int(100*p.Fraction), p.Keys, cli.SizeText(p.Bytes)), newline)
}

func (b *copyBar) print(line string, newline bool) {
	if b.terminal {
		line = "\r\x1b[K" + line
	}
	if newline {
		line += "\n"
	}
	fmt.Fprint(b.app.Err, line)
}
