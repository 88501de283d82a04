package backupcmd

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/app/backup"
	"tercet.dev/tercet/internal/app/client"
)

// defaultRate leaves most of a node's disk and CPU to its clients.
const defaultRate = 64 << 20

func (a *app) create() *cobra.Command {
	var conn cli.Connection
	var o backup.CreateOptions
	var recipients []string
	rate := cli.ByteSize(defaultRate)
	cmd := &cobra.Command{
		Use:   "create DEST",
		Short: "Take a consistent backup of a running cluster",
		Long: `Copies everything that was acknowledged before the command started, from the first node in --server that responds.
Only data that DEST lacks is transferred, so use the same node each time. An interrupted backup is never listed, and the next
one reuses what it copied. Needs the admin scope.

The node checks its data first, and the command exits with 4 if that is damaged. Data that the backup reuses from DEST is read
back, and transferred again if it is damaged.`,
		Example: cli.Examples(`
			tercet backup create /mnt/backups/tercet
			tercet backup create /mnt/backups/tercet --encrypt-to "$(age-keygen -y backup.key)"
			tercet backup create s3://acme-backups/tercet --server https://n3.example.com:7300 --token-file admin.token
			tercet backup create s3://backups/tercet --s3-endpoint http://127.0.0.1:8333 --rate 200MiB`),
		Args: cobra.ExactArgs(1),
		PreRunE: func(*cobra.Command, []string) (err error) {
			if o.EncryptTo, err = backup.ParseRecipients(recipients); err != nil {
				return cli.Usage(fmt.Errorf("--encrypt-to: %w", err))
			}
			return nil
		},
		RunE: a.WithClient(&conn, func(ctx context.Context, cl *client.Client, args []string) error {
			s, err := a.open(ctx, args[0])
			if err != nil {
				return err
			}
			transfer, readBack := newBar(a.App, "backing up"), newBar(a.App, "reading back")
			o.Transfer = transfer.update
			o.ReadBack = func(done, total int64) {
				transfer.end()
				readBack.update(done, total)
			}
			c, err := backup.Create(ctx, s, func(ctx context.Context, request []byte, recipientsHash string) (io.ReadCloser, error) {
				readBack.end()
				a.Note("waiting for the node to check its data")
				return cl.Backup(ctx, request, recipientsHash, int64(rate))
			}, o)
			transfer.end()
			readBack.end()
			if err != nil {
				return withExitCode(err)
			}
			return a.reportCreated(ctx, cl, s, c)
		}),
	}
	conn.Register(cmd)
	cmd.Flags().Var(&rate, "rate", "bytes per second that the node reads at most, and less while its fsyncs are slow; 0 is no limit")
	// Unlike a string slice, an array keeps an empty value, so an unset shell variable is an error and not a plaintext backup.
	cmd.Flags().StringArrayVar(&recipients, "encrypt-to", nil, "age public `key` to encrypt the backup to; repeat it for several")
	cmd.Flags().BoolVar(&o.SkipReadBack, "skip-read-back", false, "check only the size of the data that is reused from DEST")
	return cmd
}

func (a *app) reportCreated(ctx context.Context, cl *client.Client, s backup.Store, c backup.Result) error {
	for _, path := range c.Repaired {
		a.Note("replaced %s, which was damaged or archived", path)
	}
	if !c.Checked {
		a.Note("node %s runs tercet %s, which does not check its data for a backup", c.Node, c.Version)
	}
	err := cl.RecordBackup(ctx, client.BackupRecord{
		ID: c.ID(), Created: c.Created, ClusterID: c.Cluster, Node: c.Node, Bytes: c.Size(), Encrypted: c.Encryption != nil, Destination: s.Path(""),
	})
	if err != nil {
		a.Note("the backup is complete, but recording it in the cluster failed, so monitoring may not see it: %v", err)
	}
	return a.report(struct {
		summary
		CopiedBytes int64    `json:"copiedBytes"`
		Repaired    []string `json:"repaired,omitempty"`
	}{summarize(c.Manifest), c.CopiedBytes, c.Repaired},
		"created backup %s from node %s: %s, of which %s new", c.ID(), c.Node, cli.SizeText(c.Size()), cli.SizeText(c.CopiedBytes))
}
