package clientcmd

import (
	"cmp"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/server/wire"
)

func jobTime(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.Format(time.RFC3339)
}

func jobAttempts(j *wire.Job) string {
	if j.Attempts == nil {
		return ""
	}
	return strconv.FormatInt(*j.Attempts, 10)
}

func printJobs(w io.Writer, jobs []wire.Job) error {
	if len(jobs) == 0 {
		return nil
	}
	cell := func(text string, width int) string {
		if runes := []rune(withoutControls(text)); len(runes) > width {
			return string(runes[:width-1]) + "…"
		}
		return orDash(withoutControls(text))
	}
	rows := [][]string{{"ID", "STATE", "NAME", "ATTEMPTS", "TIME", "ARGUMENTS", "ERROR"}}
	for _, j := range jobs {
		at := map[string]time.Time{wire.JobFailed: j.FailedAt, wire.JobRunning: j.StartedAt, wire.JobDelayed: j.DueAt, wire.JobWaiting: j.CreatedAt}[j.State]
		rows = append(rows, []string{printable(j.ID), j.State, cell(j.Name, 30), orDash(jobAttempts(&j)), orDash(jobTime(at)), cell(j.Arguments, 40), cell(j.Error, 60)})
	}
	return cli.Table(w, rows)
}

func printJob(w io.Writer, j *wire.Job) error {
	refusal := cmp.Or(j.Refusal, &wire.JobRefusal{})
	var rows [][]string
	for _, field := range [][2]string{{"id", j.ID}, {"state", j.State}, {"name", j.Name}, {"failed attempts", jobAttempts(j)},
		{"created", jobTime(j.CreatedAt)}, {"started", jobTime(j.StartedAt)}, {"failed", jobTime(j.FailedAt)}, {"due", jobTime(j.DueAt)},
		{"arguments", j.Arguments}, {"error", j.Error}, {"stack", j.Stack}, {"no retry", refusal.Reason}, {"own command", refusal.Command}} {
		label := field[0]
		for line := range strings.Lines(field[1]) {
			rows, label = append(rows, []string{label, withoutControls(strings.TrimRight(line, "\r\n"))}), ""
		}
	}
	if err := cli.Table(w, rows); err != nil || !j.Truncated {
		return err
	}
	_, err := fmt.Fprintln(w, "A text is cut short.")
	return err
}
