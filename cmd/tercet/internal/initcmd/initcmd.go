// Package initcmd is `tercet init`, which gives a project a worker or a pushed route.
package initcmd

import (
	"cmp"
	"errors"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
)

// Command returns `tercet init`.
func Command(a *cli.App) *cobra.Command {
	var wantWorker, wantPush, wantUpdate, force bool
	cmd := &cobra.Command{
		Use:     "init [DIRECTORY]",
		Short:   "Give a project a worker or a pushed route",
		GroupID: cli.GroupStart,
		Long: `Writes the code that sends and handles messages and a manifest (tercet.yaml), and prints the next commands.
No file holds a secret. The only change to an existing file is that a package.json without engines gets Node.js 26 there.

  Next.js, Express     a pushed route, or a worker with --worker
  other package.json   a worker; with --push, a route for Hono, Fastify, SvelteKit or Nuxt
  Python               a worker; with --push, a route for FastAPI or Django
  anything else        with --worker, the manifest and a line for tercet receive --exec

Unless the project depends on the package tercet-queue, it gets a copy of that client library. --update replaces the
copy with this version's, and changes nothing if you have edited it.

docs/workers.md says which to choose, and leads from here to production.`,
		Example: cli.Examples(`
			tercet init
			tercet init apps/shop --worker
			tercet init --update
			tercet init -o json | jq -r '.files[].path'`),
		Args: cobra.MaximumNArgs(1),
		RunE: func(_ *cobra.Command, args []string) error {
			dir, m := cmp.Or(cmp.Or(args...), "."), usual
			switch {
			case wantUpdate && (wantWorker || wantPush):
				return cli.Usage(errors.New("--update replaces the copy that the project has, so it takes neither --worker nor --push"))
			case wantUpdate:
				return updateCopies(a, dir, force)
			case force:
				return cli.Usage(errors.New("--force needs --update"))
			case wantWorker && wantPush:
				return cli.Usage(errors.New("choose either --worker or --push"))
			case wantWorker:
				m = worker
			case wantPush:
				m = push
			}
			return initialize(a, dir, m)
		},
	}
	cmd.Flags().BoolVar(&wantWorker, "worker", false, "write a worker, a process that polls for messages")
	cmd.Flags().BoolVar(&wantPush, "push", false, "write a route to which the cluster pushes messages")
	cmd.Flags().BoolVar(&wantUpdate, "update", false, "replace the project's copy of the client library with this version's")
	cmd.Flags().BoolVar(&force, "force", false, "with --update, also replace files that were edited")
	return cmd
}

func updateCopies(a *cli.App, dir string, force bool) error {
	p, err := openProject(dir)
	if err != nil {
		return cli.Usage(err)
	}
	s, err := p.update(force)
	if err != nil {
		return err
	}
	return a.Printf(s, "%s", s.fileList())
}

func initialize(a *cli.App, dir string, m mode) error {
	p, err := openProject(dir)
	if err != nil {
		return cli.Usage(err)
	}
	s, err := p.plan(m)
	if err != nil {
		return cli.Usage(err)
	}
	for i := range s.Files {
		if err := s.Files[i].write(p); err != nil {
			return err
		}
	}
	s.completeSteps(dir, usesAnotherCluster(a))
	return a.Printf(s, "%s", s.text())
}

// usesAnotherCluster reports whether a command without --server may go elsewhere than to `tercet dev`.
func usesAnotherCluster(a *cli.App) bool {
	_, set := a.Getenv("TERCET_SERVER")
	contexts, err := a.LoadContexts()
	return set || err != nil || a.DefaultContext(contexts) != ""
}
