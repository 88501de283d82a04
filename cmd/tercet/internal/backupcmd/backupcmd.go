// Package backupcmd implements `tercet backup`.
package backupcmd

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

	"filippo.io/age"
	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/backup"
	"tercet.dev/tercet/server/backup/s3store"
)

type app struct {
	*cli.App
	s3Endpoint      string
	s3VirtualHosted bool
}

// Command returns `tercet backup` with its subcommands.
func Command(shared *cli.App) *cobra.Command {
	a := &app{App: shared}
	cmd := &cobra.Command{
		Use:     "backup",
		Short:   "Back up a running cluster, and restore it",
		GroupID: cli.GroupCluster,
		Long: `DEST is a directory or s3://BUCKET/PREFIX. It holds any number of backups, which share their unchanged data.
S3 credentials and the region come from the usual AWS variables and files.

A backup contains every message and the cluster's secrets. Encrypt it with --encrypt-to, or pass --allow-plaintext and
protect it like a data directory.`,
		Example: cli.Examples(`
			tercet backup create /mnt/backups/tercet --encrypt-to "$(age-keygen -y backup.key)"
			tercet backup list s3://acme-backups/tercet
			tercet backup restore /mnt/backups/tercet --data /var/lib/tercet --identity backup.key --live`),
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.PersistentFlags().StringVar(&a.s3Endpoint, "s3-endpoint", "", "`URL` of an S3-compatible server (default: AWS_ENDPOINT_URL_S3, AWS_ENDPOINT_URL, or AWS)")
	cmd.PersistentFlags().BoolVar(&a.s3VirtualHosted, "s3-virtual-hosted", false, "address the bucket as BUCKET.ENDPOINT instead of ENDPOINT/BUCKET")
	cmd.AddCommand(a.create(), a.now(), a.list(), a.verify(), a.prune(), a.restore(), a.check(), a.selectBackup(), a.restoreBundle())
	return cmd
}

func (a *app) open(ctx context.Context, dest string) (backup.Store, error) {
	switch {
	case strings.HasPrefix(dest, s3store.Scheme):
		s, err := s3store.Open(ctx, dest, a.s3Endpoint, a.s3VirtualHosted)
		if err != nil {
			return nil, cli.Usage(err)
		}
		return s, nil
	case dest == "" || strings.Contains(dest, "://"):
		return nil, cli.Usage(fmt.Errorf("destination %q: want a directory or s3://BUCKET/PREFIX", dest))
	}
	return backup.Dir(dest), nil
}

// withStore wraps a command whose argument is a destination.
func (a *app) withStore(f func(context.Context, backup.Store) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		ctx, cancel := a.Interruptible(cmd.Context())
		defer cancel()
		s, err := a.open(ctx, args[0])
		if err != nil {
			return err
		}
		return withExitCode(f(ctx, s))
	}
}

func withExitCode(err error) error {
	_, refused := errors.AsType[*raft.StartError](err)
	switch {
	case refused, errors.Is(err, backup.ErrRehearsalOfCell), errors.Is(err, backup.ErrDamaged), errors.Is(err, backup.ErrArchived),
		errors.Is(err, backup.ErrNodeDamaged), errors.Is(err, backup.ErrIdentity), errors.Is(err, backup.ErrPlaintext):
		return cli.WithExit(cli.ExitPrecondition, err)
	case errors.Is(err, backup.ErrCellRequired), errors.Is(err, backup.ErrIDRequired):
		return cli.Usage(err)
	case errors.Is(err, backup.ErrNotFound):
		return cli.WithExit(cli.ExitNotFound, err)
	case errors.Is(err, backup.ErrLocked), errors.Is(err, backup.ErrLockLost):
		return cli.WithExit(cli.ExitUnavailable, err)
	}
	return err
}

// summary is a backup in JSON output.
type summary struct {
	ID        string    `json:"id"`
	Created   time.Time `json:"created"`
	ClusterID string    `json:"clusterId"`
	Node      string    `json:"node"`
	Version   string    `json:"version"`
	Bytes     int64     `json:"bytes"`
	// Recipients is empty unless the backup is encrypted.
	Recipients []string `json:"recipients,omitempty"`
	// Cell is set for the backup of a cell, and Set if that belongs to a backup of all cells.
	Cell *int   `json:"cell,omitempty"`
	Set  string `json:"set,omitempty"`
}

func summarize(m *backup.Manifest) summary {
	s := summary{ID: m.ID(), Created: m.Created, ClusterID: m.Cluster, Node: m.Node, Version: m.Version, Bytes: m.Size(), Cell: m.Cell}
	if m.Encryption != nil {
		s.Recipients = m.Encryption.Recipients
	}
	return s
}

// report prints a result as JSON or as one sentence.
func (a *app) report(value any, format string, args ...any) error {
	return a.Print(value, func(w io.Writer) error {
		_, err := fmt.Fprintf(w, format+"\n", args...)
		return err
	})
}

func (a *app) list() *cobra.Command {
	return &cobra.Command{
		Use:   "list DEST",
		Short: "List the complete backups, oldest first",
		Example: cli.Examples(`
			tercet backup list /mnt/backups/tercet
			tercet backup list s3://acme-backups/tercet
			tercet backup list /mnt/backups/tercet -o json`),
		Args: cobra.ExactArgs(1),
		RunE: a.withStore(func(ctx context.Context, s backup.Store) error {
			all, unreadable := backup.List(ctx, s)
			if len(all) == 0 && unreadable == nil {
				a.Note("no backups in %s; take one with: tercet backup create DEST --encrypt-to KEY", s.Path(""))
			}
			rows := [][]string{{"ID", "SIZE", "NODE", "CLUSTER", "VERSION", "ENCRYPTED"}}
			setOf := make(map[string]string)
			withCells := slices.ContainsFunc(all, func(m *backup.Manifest) bool { return m.Cell != nil })
			if withCells {
				rows[0] = append(rows[0], "CELL", "SET")
				sets, err := backup.ListSets(ctx, s)
				unreadable = errors.Join(unreadable, err)
				for _, set := range sets {
					for _, m := range set.Members {
						setOf[m.Backup] = set.ID()
					}
				}
			}
			for _, m := range all {
				out := summarize(m)
				row := []string{m.ID(), cli.SizeText(m.Size()), m.Node, m.Cluster, m.Version, strconv.FormatBool(m.Encryption != nil)}
				out.Set = setOf[m.ID()]
				if m.Cell != nil {
					row = append(row, strconv.Itoa(*m.Cell), cmp.Or(out.Set, "-"))
				} else if withCells {
					row = append(row, "-", "-")
				}
				rows = append(rows, row)
				if err := a.Print(out, func(io.Writer) error { return nil }); err != nil {
					return err
				}
			}
			if a.Output == cli.OutputText && len(all) > 0 {
				return errors.Join(cli.Table(a.Out, rows), unreadable)
			}
			return unreadable
		}),
	}
}

func (a *app) verify() *cobra.Command {
	var ids []string
	var identity identityFiles
	cmd := &cobra.Command{
		Use:   "verify DEST",
		Short: "Read the backups and check every checksum",
		Long: `Names each missing, damaged or archived file and exits with 4 if there is one. The next backup replaces a damaged file if the
node still has its data. Encrypted backups need no identity; with --identity they are also decrypted.`,
		Example: cli.Examples(`
			tercet backup verify /mnt/backups/tercet
			tercet backup verify s3://acme-backups/tercet
			tercet backup verify /mnt/backups/tercet --id 20270114T020000.000Z`),
		Args: cobra.ExactArgs(1),
		RunE: a.withStore(func(ctx context.Context, s backup.Store) error {
			identities, err := identity.read()
			if err != nil {
				return err
			}
			backups, err := allToVerify(ctx, s, ids, identities)
			if len(backups) == 0 {
				return err
			}
			for _, m := range backups {
				err = errors.Join(err, m.Unlock(identities))
				if !m.Checked {
					a.Note("backup %s is from tercet %s, which did not check the node's data; only a restore proves it", m.ID(), m.Version)
				}
			}
			bar := newBar(a.App, "verifying")
			err = errors.Join(err, backup.Verify(ctx, s, backups, bar.update))
			bar.end()
			if err != nil {
				return err
			}
			return a.report(map[string]int{"verified": len(backups)}, "verified %s", count(len(backups)))
		}),
	}
	cmd.Flags().StringSliceVar(&ids, "id", nil, "`IDs` of the only backups or backup sets to verify (default: all)")
	identity.register(cmd)
	return cmd
}

// allToVerify is toVerify for several IDs. Without any, it selects all backups.
func allToVerify(ctx context.Context, s backup.Store, ids []string, identities []age.Identity) (all []*backup.Manifest, err error) {
	if len(ids) == 0 {
		ids = []string{""}
	}
	for _, id := range ids {
		backups, damage := toVerify(ctx, s, id, identities)
		err = errors.Join(err, damage)
		for _, m := range backups {
			if !slices.ContainsFunc(all, func(other *backup.Manifest) bool { return other.ID() == m.ID() }) {
				all = append(all, m)
			}
		}
	}
	return all, err
}

// toVerify returns the readable backups that an ID selects, all for "", and the damage in their manifests and sets.
func toVerify(ctx context.Context, s backup.Store, id string, identities []age.Identity) ([]*backup.Manifest, error) {
	if backup.IsSetID(id) {
		set, err := backup.FindSet(ctx, s, id)
		if err != nil {
			return nil, err
		}
		backups, err := set.Backups(ctx, s)
		return backups, errors.Join(err, set.Unlock(identities))
	}
	m, err := backup.Find(ctx, s, id)
	if id != "" && err == nil {
		return []*backup.Manifest{m}, nil
	} else if id != "" || errors.Is(err, backup.ErrNotFound) {
		return nil, err
	}
	backups, err := backup.List(ctx, s)
	sets, unreadable := backup.ListSets(ctx, s)
	for _, set := range sets {
		_, missing := set.Backups(ctx, s)
		err = errors.Join(err, missing, set.Unlock(identities))
	}
	return backups, errors.Join(err, unreadable)
}

func (a *app) prune() *cobra.Command {
	var o backup.PruneOptions
	var skipIfLocked bool
	cmd := &cobra.Command{
		Use:   "prune DEST",
		Short: "Delete old backups and the data that only they use",
		Long: `Without --keep or --id it deletes only the leftovers of interrupted backups.

Before it deletes backups of a cluster, it verifies one that stays. If none verifies, it also keeps the newest one that does, or
else all of them, and exits with 4. If that keeps a backup which --id names, it deletes nothing.`,
		Example: cli.Examples(`
			tercet backup prune /mnt/backups/tercet --keep 7
			tercet backup prune s3://acme-backups/tercet --keep 30 --dry-run
			tercet backup prune /mnt/backups/tercet --id 20270114T020000.000Z`),
		Args: cobra.ExactArgs(1),
		PreRunE: func(cmd *cobra.Command, _ []string) error {
			if cmd.Flags().Changed("keep") && o.Keep < 1 {
				return cli.Usage(fmt.Errorf("--keep %d: want at least 1", o.Keep))
			}
			return nil
		},
		RunE: a.withStore(func(ctx context.Context, s backup.Store) error {
			bar := newBar(a.App, "verifying")
			o.Progress = bar.update
			p, err := backup.Prune(ctx, s, o)
			bar.end()
			if skipIfLocked && errors.Is(err, backup.ErrLocked) {
				return a.skip(err.Error())
			}
			if err != nil {
				return err
			}
			verb, which := "deleted", ""
			if o.DryRun {
				verb = "would delete"
			}
			if deleted := slices.Concat(p.Deleted, p.DeletedSets); len(deleted) > 0 {
				which = " (" + strings.Join(deleted, ", ") + ")"
			}
			err = a.report(p, "%s %s%s and %s of data, leaving %s", verb, count(len(p.Deleted)), which, cli.SizeText(p.FreedBytes), count(p.Kept))
			if err != nil || len(p.Spared) == 0 {
				return err
			}
			for _, spared := range p.Spared {
				err = errors.Join(err, fmt.Errorf("kept %s: %s", spared.ID, spared.Reason))
			}
			return cli.WithExit(cli.ExitPrecondition, fmt.Errorf("%w\ntake a new backup first, or delete with --force", err))
		}),
	}
	cmd.Flags().IntVar(&o.Keep, "keep", 0, "keep the newest `N` backups of each cluster and delete the others")
	cmd.Flags().StringSliceVar(&o.Delete, "id", nil, "`IDs` of backups or backup sets to delete")
	cmd.Flags().BoolVar(&o.Force, "force", false, "verify nothing, and delete even the last intact backup of a cluster")
	cmd.Flags().BoolVar(&skipIfLocked, "skip-if-locked", false, "do nothing, instead of failing, while another backup or prune uses DEST")
	cmd.Flags().BoolVar(&o.DryRun, "dry-run", false, "report what would be deleted")
	return cmd
}

const rehearsalNote = "this is a rehearsal: the node pushes nothing until you start it with --rehearsal-url URL, " +
	"and apply your manifest with that URL. Its admin token is rehearsal.token in the data directory; see docs/backup.md"

func (a *app) restore() *cobra.Command {
	var id, data, node string
	var cell int
	var live, rehearsal bool
	var identity identityFiles
	cmd := &cobra.Command{
		Use:   "restore DEST --data DIR --live|--rehearsal",
		Short: "Create the data directory of a new cluster from a backup",
		Long: `Writes a data directory that 'tercet server' starts as a new single-node cluster, which other nodes can then join.
DIR must be empty or absent.

With --live, the new cluster replaces the original: it resumes the backup's push subscriptions and schedules as soon as it starts.
With --rehearsal, the node stays alone, contacts no region, and pushes only to endpoints under its --rehearsal-url.

Cells are restored one at a time, with --cell. Add each again afterwards with 'tercet cell add', the first cell first.`,
		Example: cli.Examples(`
			tercet backup restore /mnt/backups/tercet --data /var/lib/tercet --live
			tercet backup restore s3://acme-backups/tercet --data /var/lib/tercet --id 20270114T020000.000Z --identity backup.key --live
			tercet backup restore /mnt/backups/tercet --data /var/lib/tercet --node-id tercet-0 --live
			tercet backup restore /mnt/backups/tercet --data rehearsal --rehearsal
			tercet backup restore /mnt/backups/tercet --data /var/lib/tercet --cell 2 --live`),
		Args: cobra.ExactArgs(1),
		PreRunE: func(cmd *cobra.Command, _ []string) error {
			if !cmd.Flags().Changed("cell") {
				cell = backup.NoCell
			} else if cell < 0 {
				return cli.Usage(fmt.Errorf("--cell %d: want the number of a cell", cell))
			}
			return nil
		},
		RunE: a.withStore(func(ctx context.Context, s backup.Store) error {
			if data == "" {
				return cli.Usage(errors.New("--data is required"))
			}
			if live == rehearsal {
				return cli.Usage(errors.New("pass either --live or --rehearsal\n" +
					"hint: --live replaces a cluster that is gone, and runs its schedules and pushes to its endpoints; --rehearsal makes a copy for tests, which does not"))
			}
			identities, err := identity.read()
			if err != nil {
				return err
			}
			m, err := backup.Select(ctx, s, id, cell)
			if rehearsal && errors.Is(err, backup.ErrCellRequired) {
				return backup.ErrRehearsalOfCell
			}
			if err == nil {
				err = m.Unlock(identities)
			}
			if err != nil {
				return err
			}
			restore := backup.Restore
			if rehearsal {
				restore = backup.RestoreRehearsal
			}
			bar := newBar(a.App, "restoring")
			cluster, err := restore(ctx, s, m, data, node, bar.update)
			bar.end()
			if err != nil {
				return err
			}
			if rehearsal {
				a.Note("%s", rehearsalNote)
			}
			out := map[string]any{"id": m.ID(), "node": node, "clusterId": cluster}
			if m.Cell != nil {
				out["cell"] = *m.Cell
				defer a.noteDetached(*m.Cell)
			}
			return a.report(out, "restored backup %s as cluster %s\nstart it with: %s", m.ID(), cluster,
				shell.Command("tercet server --node-id %s --data %s", node, data))
		}),
	}
	cmd.Flags().StringVar(&data, "data", "", "new data `directory` (required)")
	cmd.Flags().StringVar(&id, "id", "", "`ID` of the backup or backup set (default: the newest backup, if all are of one cluster)")
	cmd.Flags().IntVar(&cell, "cell", 0, "`number` of the cell to restore, if DEST holds backups of cells")
	cmd.Flags().BoolVar(&live, "live", false, "replace a cluster that is gone, and resume its pushes and schedules")
	cmd.Flags().BoolVar(&rehearsal, "rehearsal", false, "make a copy for tests, which does not push to production")
	cmd.Flags().StringVar(&node, "node-id", "n1", "`ID` of the new cluster's first node")
	identity.register(cmd)
	return cmd
}

func count(backups int) string {
	if backups == 1 {
		return "1 backup"
	}
	return strconv.Itoa(backups) + " backups"
}
