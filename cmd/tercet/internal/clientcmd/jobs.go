package clientcmd

import (
	"context"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

func (a *app) jobsCommand() *cobra.Command {
	var pattern string
	cmd := a.verb("jobs [QUEUE...]", "List the queues of BullMQ, Bull, Sidekiq, Celery, RQ, Resque and Asynq", `Lists the queues that job frameworks keep in Valkey keys, in all databases, those with the oldest
waiting job first. A dash is a number that the keys do not tell. A queue is named by its key, or by
the common prefix of its keys, such as bull:mail, queue:default or celery.

Listing the names needs the admin scope. With the monitor scope, give them as arguments.
The exit code is 3 if one of those has no keys, or does not match --match.
tercet job finds and retries the jobs of a queue. See docs/monitoring.md.`, `
			tercet jobs
			tercet jobs bull:mail queue:default
			tercet jobs --match 'bull:*' -o json | jq .totals.waiting`, cobra.ArbitraryArgs,
		func(flags *pflag.FlagSet) {
			flags.StringVar(&pattern, "match", "", "list only the queues whose names match this glob `pattern`")
		},
		func(ctx context.Context, cl *api.Client, names []string) error {
			list, err := cl.JobQueues(ctx, names, pattern, math.MaxInt32)
			if err != nil {
				return err
			}
			if list.Partial {
				a.Note("warning: queues may be missing: the node is still searching its keys, or has too many queues")
			}
			if list.NamesHidden && list.Total > 0 {
				a.Note("the names are hidden: listing them needs the admin scope")
			}
			err = a.Print(list, func(w io.Writer) error {
				if list.Total == 0 {
					a.Note("no job queues found")
					return nil
				}
				return printJobQueues(w, list.Queues)
			})
			missing := slices.DeleteFunc(names, func(name string) bool {
				return slices.ContainsFunc(list.Queues, func(q wire.JobQueue) bool { return q.Name == name })
			})
			if err != nil || len(missing) == 0 {
				return err
			}
			return cli.WithExit(cli.ExitNotFound, fmt.Errorf("no job queue is named %q; for the jobs of a queue, see `tercet job`", missing))
		})
	cmd.GroupID = cli.GroupDiagnose
	return cmd
}

func printJobQueues(w io.Writer, queues []wire.JobQueue) error {
	count := func(n *int64) string {
		if n == nil {
			return "-"
		}
		return strconv.FormatInt(*n, 10)
	}
	rows := [][]string{{"QUEUE", "FRAMEWORK", "DB", "WAITING", "RUNNING", "DELAYED", "FAILED", "OLDEST", "STATE"}}
	for _, q := range queues {
		oldest := "-"
		if q.OldestSeconds != nil && *q.OldestSeconds > 0 {
			oldest = (time.Duration(*q.OldestSeconds) * time.Second).String()
			if q.OldestIsMinimum {
				oldest = ">=" + oldest
			}
		}
		rows = append(rows, []string{orDash(printable(q.Name)), q.Framework, strconv.Itoa(q.DB),
			count(q.Waiting), count(q.Running), count(q.Delayed), count(q.Failed), oldest, stateOf(q.Paused)})
	}
	return cli.Table(w, rows)
}
