package backupcmd

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/backup"
)

// defaultRate leaves most of a node's disk and CPU to its clients.
const defaultRate = 64 << 20

func (a *app) create() *cobra.Command {
	var conn cli.Connection
	var o backup.CreateOptions
	var recipients []string
	var recent cli.LongDuration
	rate := cli.ByteSize(defaultRate)
	cmd := &cobra.Command{
		Use:   "create DEST",
		Short: "Take a consistent backup of a running cluster",
		Long: `Copies everything that was acknowledged before the command started, from the first node in --server that responds.
Only data that DEST lacks is transferred, so use the same node each time. An interrupted backup is never listed, and the next
one reuses what it copied. Needs the admin scope.

The first backup in DEST needs --encrypt-to or --allow-plaintext, and so does every backup after an encrypted one.

The node checks its data first, and the command exits with 4 if that is damaged. Data that the backup reuses from DEST is read
back, and transferred again if it is damaged.

With cells, it backs up each cell from that cell's own nodes, and then writes a backup set that lists these backups.`,
		Example: cli.Examples(`
			tercet backup create /mnt/backups/tercet --encrypt-to "$(age-keygen -y backup.key)"
			tercet backup create s3://acme-backups/tercet --encrypt-to "$RECIPIENT" --server https://n3.example.com:7300 --token-file admin.token
			tercet backup create s3://backups/tercet --allow-plaintext --s3-endpoint http://127.0.0.1:8333 --rate 200MiB`),
		Args: cobra.ExactArgs(1),
		PreRunE: func(*cobra.Command, []string) (err error) {
			if recent < 0 {
				return cli.Usage(fmt.Errorf("--skip-if-recent %s: must not be negative", &recent))
			}
			if o.EncryptTo, err = backup.ParseRecipients(recipients); err != nil {
				return cli.Usage(fmt.Errorf("--encrypt-to: %w", err))
			}
			return nil
		},
		RunE: a.WithClient(&conn, func(ctx context.Context, cl *api.Client, args []string) error {
			s, err := a.open(ctx, args[0])
			if err != nil {
				return err
			}
			c := &creator{a, s, o, int64(rate)}
			if recent > 0 {
				return withExitCode(c.createUnlessRecent(ctx, cl, time.Duration(recent)))
			}
			return withExitCode(c.create(ctx, cl))
		}),
	}
	conn.Register(cmd)
	cmd.Flags().Var(&rate, "rate", "bytes per second that the node reads at most, and less while its fsyncs are slow; 0 is no limit")
	// Unlike a string slice, an array keeps an empty value, so an unset shell variable is an error and not a plaintext backup.
	cmd.Flags().StringArrayVar(&recipients, "encrypt-to", nil, "age public `key` to encrypt the backup to; repeat it for several")
	cmd.Flags().BoolVar(&o.AllowPlaintext, "allow-plaintext", false, "write an unencrypted backup although it is the first in DEST, or the previous one is encrypted")
	cmd.Flags().BoolVar(&o.SkipReadBack, "skip-read-back", false, "check only the size of the data that is reused from DEST")
	cmd.Flags().Var(&recent, "skip-if-recent", "wait until DEST is not in use, and do nothing if it has a younger backup of this cluster; for timers on several hosts")
	return cmd
}

// creator is one run of `tercet backup create`.
type creator struct {
	*app
	store   backup.Store
	options backup.CreateOptions
	rate    int64
}

func (c *creator) create(ctx context.Context, cl *api.Client) error {
	all, err := cl.Cells(ctx)
	if err != nil {
		return err
	}
	o := c.options
	if all.Detached {
		c.Note("cell %d is detached, so the other cells are not backed up", all.Self)
		o.Cell = &all.Self
	} else if len(all.Cells) > 0 {
		return c.createSet(ctx, cl, all.Cells)
	}
	result, err := c.createOne(ctx, cl, o)
	if err != nil {
		return err
	}
	return c.report(summarizeCreated(result), "%s", describe(result))
}

// createOne backs up one cluster, and records the backup in it.
func (c *creator) createOne(ctx context.Context, cl *api.Client, o backup.CreateOptions) (backup.Result, error) {
	transfer, readBack := newBar(c.App, "backing up"), newBar(c.App, "reading back")
	o.Transfer = transfer.update
	o.ReadBack = func(done, total int64) {
		transfer.end()
		readBack.update(done, total)
	}
	r, err := backup.Create(ctx, c.store, func(ctx context.Context, request []byte, recipientsHash string) (io.ReadCloser, error) {
		readBack.end()
		c.Note("waiting for the node to check its data")
		return cl.Backup(ctx, request, recipientsHash, c.rate)
	}, o)
	transfer.end()
	readBack.end()
	if err != nil {
		return r, err
	}
	for _, path := range r.Repaired {
		c.Note("replaced %s, which was damaged or archived", path)
	}
	if !r.Checked {
		c.Note("node %s runs tercet %s, which does not check its data for a backup", r.Node, r.Version)
	}
	err = cl.RecordBackup(ctx, api.BackupRecord{
		ID: r.ID(), Created: r.Created, ClusterID: r.Cluster, Node: r.Node, Bytes: r.Size(), Encrypted: r.Encryption != nil, Destination: c.store.Path(""),
	})
	if err != nil {
		c.Note("the backup is complete, but recording it in the cluster failed, so monitoring may not see it: %v", err)
	}
	return r, nil
}

// created is a new backup in JSON output.
type created struct {
	summary
	CopiedBytes int64    `json:"copiedBytes"`
	Repaired    []string `json:"repaired,omitempty"`
}

func summarizeCreated(r backup.Result) created {
	return created{summarize(r.Manifest), r.CopiedBytes, r.Repaired}
}

func describe(r backup.Result) string {
	return fmt.Sprintf("created backup %s from node %s: %s, of which %s new", r.ID(), r.Node, cli.SizeText(r.Size()), cli.SizeText(r.CopiedBytes))
}
