package backupcmd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"

	"filippo.io/age"
	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
	"tercet.dev/tercet/cmd/tercet/internal/host/hostsetup"
	"tercet.dev/tercet/server/backup"
)

// These hidden commands serve `tercet setup` and `tercet cluster restore`, which run them with another user or environment.

// inspectTimeout bounds the commands that transfer no backup.
const inspectTimeout = time.Minute

func (a *app) check() *cobra.Command {
	return &cobra.Command{
		Use:    "check DEST",
		Short:  "Write, list, read and delete a test object, and count the backups",
		Hidden: true,
		Args:   cobra.ExactArgs(1),
		RunE: a.withStore(func(ctx context.Context, s backup.Store) error {
			limited, cancel := context.WithTimeout(ctx, inspectTimeout)
			defer cancel()
			if err := backup.CheckAccess(limited, s); err != nil {
				return err
			}
			keep, err := backup.KeepForAll(limited, s)
			if err != nil {
				return err
			}
			return json.NewEncoder(a.Out).Encode(hostsetup.Found{Keep: keep})
		}),
	}
}

func (a *app) selectBackup() *cobra.Command {
	var id string
	cmd := &cobra.Command{
		Use:    "select DEST",
		Short:  "Print the ID of the backup that a restore takes, if a key on stdin decrypts it",
		Hidden: true,
		Args:   cobra.ExactArgs(1),
		RunE: a.withStore(func(ctx context.Context, s backup.Store) error {
			ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
			defer cancel()
			identities, err := age.ParseIdentities(a.In)
			if err != nil {
				return err
			}
			m, err := hostsetup.SelectBackup(ctx, s, id, identities)
			if err != nil {
				return err
			}
			_, err = fmt.Fprintln(a.Out, m.ID())
			return err
		}),
	}
	cmd.Flags().StringVar(&id, "id", "", "`ID` of the backup (default: the newest)")
	return cmd
}

func (a *app) restoreBundle() *cobra.Command {
	return &cobra.Command{
		Use:    hostsetup.RestoreCommand + " DEST DIR",
		Short:  "Restore the node of the bundle on stdin into its data directory",
		Hidden: true,
		Args:   cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			text, err := io.ReadAll(a.In)
			if err != nil {
				return err
			}
			b, err := bundle.Parse(text)
			if err != nil {
				return err
			}
			if !b.Restores() {
				return errors.New("the bundle restores no backup")
			}
			return a.withStore(func(ctx context.Context, s backup.Store) error {
				bar := newBar(a.App, "restoring")
				defer bar.end()
				chosen := func(id string) { a.Note("restoring %s", backup.Describe(id, time.Now())) }
				return hostsetup.Restore(ctx, s, args[1], b, chosen, bar.update)
			})(cmd, args)
		},
	}
}
