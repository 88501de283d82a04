package main

import (
	"errors"
	"time"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/container/rollout"
)

// rolloutCommand is hidden, because only the Helm chart's hook runs it.
func (a *app) rolloutCommand() *cobra.Command {
	var dir string
	cmd := &cobra.Command{
		Use:    "rollout STATEFULSET...",
		Short:  "Restart the outdated pods of Kubernetes StatefulSets without losing a quorum",
		Hidden: true,
		Args:   cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			host, _ := a.Getenv("KUBERNETES_SERVICE_HOST")
			port, _ := a.Getenv("KUBERNETES_SERVICE_PORT")
			if host == "" || port == "" {
				return cli.Usage(errors.New("KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT are not set: this command runs in a pod"))
			}
			api, err := rollout.NewAPI(host, port, dir)
			if err != nil {
				return cli.WithExit(cli.ExitPrecondition, err)
			}
			ctx, cancel := a.Interruptible(cmd.Context())
			defer cancel()
			for _, name := range args {
				if err := rollout.Run(ctx, api, name, time.Second, func(status string) { a.Note("%s", status) }); err != nil {
					return err
				}
				a.Note("all pods of %s are up to date and in sync", name)
			}
			return nil
		},
	}
	cmd.Flags().StringVar(&dir, "service-account", rollout.ServiceAccountDir, "`directory` with the files ca.crt, namespace and token")
	return cmd
}
