package clientcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

// jobFlags are the flags of the subcommands of tercet job.
type jobFlags struct {
	state, text, confirm string
	db                   *int
	max                  int
	all                  bool
}

func (o *jobFlags) registerDB(f *pflag.FlagSet) {
	f.Func("db", "`number` of the database, if several have the queue", func(text string) error {
		db, err := strconv.ParseUint(text, 10, 4)
		if err != nil {
			return errors.New("want a number from 0 to 15")
		}
		o.db = new(int(db))
		return nil
	})
}

// search takes the arguments QUEUE and, if there is one, ID.
func (o *jobFlags) search(args []string) (wire.JobSearch, error) {
	s := wire.JobSearch{Queue: args[0], DB: o.db, Text: o.text}
	if len(args) > 1 {
		s.ID = args[1]
		if s.ID == "" {
			return s, cli.Usage(errors.New("the job's ID is empty"))
		}
	}
	return s, nil
}

func (a *app) jobCommand() *cobra.Command {
	var o jobFlags
	const text = "only jobs with this `text` in their arguments or error (case-sensitive)"
	var retryFlags *pflag.FlagSet
	return a.noun("job", "Find and retry the jobs of BullMQ, Sidekiq and other frameworks", `
			tercet job list bull:mail --state failed
			tercet job show bull:mail 8
			tercet job retry bull:mail 8`,
		a.verb("list QUEUE", "Find jobs by state or text", `QUEUE is a name that tercet jobs lists. Failed jobs come first, then running, delayed and waiting ones.
It needs the admin scope for all topics. See docs/failed-jobs.md.`, `
			tercet job list bull:mail --state failed
			tercet job list queue:default --text ada@example.com
			tercet job list bull:mail --state failed --max 0 -o json | jq -r .error`, cobra.ExactArgs(1), func(f *pflag.FlagSet) {
			f.StringVar(&o.state, "state", "", "only jobs in this `state`: "+strings.Join(wire.JobStates, ", "))
			f.StringVar(&o.text, "text", "", text)
			f.IntVar(&o.max, "max", 50, "maximum `number` of jobs; 0 for all")
			o.registerDB(f)
		}, func(ctx context.Context, cl *api.Client, args []string) error {
			s, _ := o.search(args)
			return a.listJobs(ctx, cl, s, o.state, o.max)
		}),
		a.verb("show QUEUE ID", "Show a job's arguments, attempts, times and error", "", `
			tercet job show bull:mail 8
			tercet job show celery 0b6f2c1e-5d4a-4c3b-9a87-1f2e3d4c5b6a --db 1
			tercet job show queue:default 6c7a1d0b9e2f4a5c8d3e7f10 -o json | jq -r .arguments`, cobra.ExactArgs(2), o.registerDB,
			func(ctx context.Context, cl *api.Client, args []string) error {
				s, err := o.search(args)
				if err != nil {
					return err
				}
				job, err := a.findJob(ctx, cl, s)
				if err != nil {
					return err
				}
				return a.Print(job, func(w io.Writer) error { return printJob(w, job) })
			}),
		a.verb("retry QUEUE [ID]", "Retry failed jobs of BullMQ or Sidekiq", `A job is retried as its library would do it, and only if it is still failed. For a job that Tercet
does not retry, it prints the framework's own command and exits with 4.

--all only counts the jobs, unless --confirm repeats the queue's name. It leaves those that fail
after it has begun. See docs/failed-jobs.md.`, `
			tercet job retry bull:mail 8
			tercet job retry bull:mail --all --text ECONNRESET
			tercet job retry bull:mail --all --text ECONNRESET --confirm bull:mail`, cobra.RangeArgs(1, 2), func(f *pflag.FlagSet) {
			retryFlags = f
			f.BoolVar(&o.all, "all", false, "retry all failed jobs that match")
			f.StringVar(&o.text, "text", "", text)
			f.StringVar(&o.confirm, "confirm", "", "repeat the `queue` for --all")
			o.registerDB(f)
			cli.HandlesEmpty(f, "text")
		}, func(ctx context.Context, cl *api.Client, args []string) error {
			s, err := o.search(args)
			switch {
			case err != nil:
				return err
			case o.all == (s.ID != "") || s.ID != "" && s.Text != "":
				return cli.Usage(errors.New("give either a job's ID, or --all with an optional --text"))
			case retryFlags.Changed("text") && s.Text == "":
				return cli.Usage(errors.New("--text is empty, which would select all failed jobs"))
			case o.all && o.confirm != s.Queue:
				return a.countRetries(ctx, cl, s)
			}
			return a.retryJobs(ctx, cl, s)
		}))
}

// jobProgressEvery is the interval of a long search's progress lines.
const jobProgressEvery = 2 * time.Second

// stepThrough calls step until the search ends or step reports that it has enough. The counts are valid after an error too.
func (a *app) stepThrough(s wire.JobSearch, step func(wire.JobSearch) (_ wire.JobPage, enough bool, _ error)) (done wire.JobCounts, _ error) {
	var total int64
	for noted := time.Now(); ; {
		page, enough, err := step(s)
		if err != nil {
			return done, err
		}
		done.Add(page.JobCounts)
		if s.Cursor == "" {
			total, s.DB = page.Total, &page.DB
			if page.Note != "" {
				a.Note("%s", page.Note)
			}
		}
		s.Cursor = page.Next
		if enough || s.Cursor == "" {
			break
		}
		if time.Since(noted) >= jobProgressEvery {
			a.Note("examined %d of %d jobs; matches: %d", done.Examined, max(total, done.Examined), done.Matched)
			noted = time.Now()
		}
	}
	if done.Unreadable > 0 {
		a.Note("warning: skipped %d jobs or keys that are too large, or not in the framework's format", done.Unreadable)
	}
	return done, nil
}

func (a *app) listJobs(ctx context.Context, cl *api.Client, s wire.JobSearch, state string, most int) error {
	if most < 0 {
		return cli.Usage(errors.New("--max must not be negative"))
	}
	// The text is printed a page at a time, so that its columns line up.
	var unprinted []wire.Job
	found, more := 0, false
	flush := func() error {
		jobs := unprinted
		unprinted = nil
		return printEach(a, jobs, printJobs)
	}
	_, err := a.stepThrough(s, func(s wire.JobSearch) (wire.JobPage, bool, error) {
		limit := wire.JobsPerPageMax
		if most > 0 {
			limit = min(limit, most-found)
		}
		page, err := cl.Jobs(ctx, s, state, limit)
		unprinted, found, more = append(unprinted, page.Jobs...), found+len(page.Jobs), page.Next != ""
		if err == nil && (a.Output == cli.OutputJSON || len(unprinted) >= wire.JobsPerPageMax) {
			err = flush()
		}
		return page, most > 0 && found == most, err
	})
	switch err = errors.Join(err, flush()); {
	case err == nil && found == 0:
		a.Note("no jobs found")
	case err == nil && more:
		a.Note("stopped at %d jobs; --max 0 lists all", found)
	}
	return err
}

func (a *app) findJob(ctx context.Context, cl *api.Client, s wire.JobSearch) (job *wire.Job, _ error) {
	_, err := a.stepThrough(s, func(s wire.JobSearch) (wire.JobPage, bool, error) {
		page, err := cl.Jobs(ctx, s, "", 1)
		if len(page.Jobs) > 0 {
			job = &page.Jobs[0]
		}
		return page, job != nil, err
	})
	if err == nil && job == nil {
		err = cli.WithExit(cli.ExitNotFound, fmt.Errorf("queue %q has no failed, running, delayed or waiting job with the ID %q", s.Queue, s.ID))
	}
	return job, err
}

// countRetries says what --all would retry, and how to confirm it.
func (a *app) countRetries(ctx context.Context, cl *api.Client, s wire.JobSearch) error {
	found, err := a.stepThrough(s, func(s wire.JobSearch) (wire.JobPage, bool, error) {
		page, err := cl.Jobs(ctx, s, wire.JobFailed, 0)
		return page, false, err
	})
	switch {
	case err != nil:
		return err
	case found.Matched == 0:
		return cli.WithExit(cli.ExitNotFound, errors.New("no failed job matches"))
	case found.Matched == found.Refused:
		return refusedJobs(s.Queue, found)
	case found.Refused > 0:
		a.Note("%s", refusedJobs(s.Queue, found))
	}
	return cli.Usage(fmt.Errorf("failed jobs that would be retried: %d; to retry them, add --confirm %s", found.Matched-found.Refused, shell.Word(s.Queue)))
}

func (a *app) retryJobs(ctx context.Context, cl *api.Client, s wire.JobSearch) error {
	done, err := a.stepThrough(s, func(s wire.JobSearch) (wire.JobPage, bool, error) {
		page, err := cl.RetryJobs(ctx, s)
		return page, false, err
	})
	switch {
	case err != nil && done.Retried > 0:
		return fmt.Errorf("stopped after %d retried jobs: %w", done.Retried, err)
	case err != nil:
		return err
	case s.ID != "" && done.Retried+done.Refused == 0:
		job, err := a.findJob(ctx, cl, s)
		if err != nil {
			return err
		}
		if job.State == wire.JobFailed {
			return cli.WithExit(cli.ExitPrecondition, errors.New("the job was not retried: it has run and failed meanwhile"))
		}
		return cli.WithExit(cli.ExitPrecondition, fmt.Errorf("the job is %s, and only a failed one can be retried", job.State))
	}
	if err := a.Printf(done, "%d retried\n", done.Retried); err != nil || done.Refused == 0 {
		return err
	}
	return refusedJobs(s.Queue, done)
}

func refusedJobs(queue string, c wire.JobCounts) error {
	reason, command := withoutControls(c.Refusal.Reason), withoutControls(c.Refusal.Command)
	if c.Refused == 1 {
		return cli.WithExit(cli.ExitPrecondition, fmt.Errorf("1 job is refused: %s. The framework's own command is:\n  %s", reason, command))
	}
	return cli.WithExit(cli.ExitPrecondition, fmt.Errorf("%d jobs are refused, the first because %s. The framework's own command for it is:\n  %s\n"+
		"Each job has its own as refusal.command in %s", c.Refused, reason, command, shell.Code("tercet job list %s --state failed --max 0 -o json", queue)))
}
