package clientcmd

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/doctor"
)

func (a *app) doctorCommand() *cobra.Command {
	var conn cli.Connection
	var stuckAfter time.Duration
	var production, noPreviews bool
	cmd := &cobra.Command{
		Use:     "doctor",
		Short:   "Check a running cluster and name the fix for each problem",
		GroupID: cli.GroupDiagnose,
		Long: `Checks that all URLs belong to one cluster, then quorum, replication lag, disk space, fsync latency, slow zones, scrubs, clock skew, certificate
expiry, mixed versions, ports without authentication, stuck consumer groups and job queues, dead letters, failing push endpoints and
messages deferred for other regions, failing schedules, and the age of the last backup. With cells it checks each of them, the balancer
and route changes. It changes nothing and needs the monitor scope.

With --production it also fails on each item of the production checklist that the cluster can check, and lists the others as
todo. Checking the tokens needs the admin scope.

Exits with 0 if there are only warnings, 1 if a check fails, and 5 if no node responds.`,
		Example: cli.Examples(`
			tercet doctor
			tercet doctor --production
			tercet doctor --server https://n1.example.com:7300 --token-file monitor.token
			tercet doctor --stuck-after 1h -o json`),
		Args: cobra.NoArgs,
		RunE: a.WithClient(&conn, func(ctx context.Context, cl *api.Client, _ []string) error {
			facts, err := doctor.Gather(ctx, cl, stuckAfter)
			if err != nil {
				return err
			}
			if noPreviews {
				facts.OmitPreviews()
			}
			var findings []doctor.Finding
			if production {
				findings = doctor.DiagnoseProduction(ctx, cl, facts)
			} else {
				findings = doctor.Diagnose(facts)
			}
			failures := 0
			for _, f := range findings {
				f.Message, f.Fix = a.Targeted(f.Message), a.Targeted(f.Fix)
				if f.Status == doctor.Failure {
					failures++
				}
				if err := a.Print(f, func(w io.Writer) error { return printFinding(w, f) }); err != nil {
					return err
				}
			}
			if failures > 0 {
				return fmt.Errorf("failed checks: %d", failures)
			}
			return nil
		}),
	}
	conn.Register(cmd)
	cmd.Flags().BoolVar(&production, "production", false, "also check the production checklist")
	cmd.Flags().BoolVar(&noPreviews, "no-previews", false, "leave out previews, whose problems are otherwise warnings")
	cmd.Flags().DurationVar(&stuckAfter, "stuck-after", doctor.StuckAfter, "report groups and job queues whose oldest message or waiting job is this old")
	return cmd
}

func printFinding(w io.Writer, f doctor.Finding) error {
	text := fmt.Sprintf("%-5s %-15s %s\n", f.Status, f.Check, withoutControls(f.Message))
	if f.Fix != "" {
		text += fmt.Sprintf("%21s %s\n", "fix:", withoutControls(f.Fix))
	}
	_, err := io.WriteString(w, text)
	return err
}

// withoutControls escapes the characters of a client's text that would control the terminal or reorder the line.
func withoutControls(s string) string {
	var b strings.Builder
	for _, r := range s {
		if unicode.In(r, unicode.Cc, unicode.Bidi_Control) {
			b.WriteString(strings.Trim(strconv.QuoteRune(r), "'"))
		} else {
			b.WriteRune(r)
		}
	}
	return b.String()
}
