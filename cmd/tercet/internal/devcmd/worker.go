package devcmd

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"

	"tercet.dev/tercet/cmd/tercet/internal/clientcmd"
	"tercet.dev/tercet/server/api"
)

// checkWorker reports a mistake in the manifest, or a forgotten --app, before any node starts.
func (o *devOptions) checkWorker(getenv func(string) (string, bool)) error {
	if o.app != "" || len(o.command) == 0 {
		return nil
	}
	pushed := slices.ContainsFunc([]string{o.vercelJSON, triggersFile, vercelFile}, hasTriggers)
	if exists(manifestFile) {
		m, err := clientcmd.ReadLocalManifest(manifestFile, "", "", getenv, func(string, ...any) {})
		if err != nil || m.HasGroups {
			return err
		}
		pushed = pushed || m.HasSubscriptions
	}
	if pushed {
		return errors.New("a command needs --app, the URL at which it listens\nhint: if it is a worker, list its group under groups in " + manifestFile)
	}
	return nil
}

// followManifest runs the worker, and keeps the topics, groups and schedules what the manifest says, until ctx ends.
func (a *app) followManifest(ctx context.Context, cl *api.Client, o devOptions) {
	var running sync.WaitGroup
	defer running.Wait()
	// TERCET_SERVER keeps the tercet commands of a handler away from the current context, which may be production.
	variables := append(urlVariables(cl.Servers()), "TERCET_SERVER="+strings.Join(cl.Servers(), ","))
	start := sync.OnceFunc(func() {
		running.Go(func() { a.runApp(ctx, o, variables) })
	})
	if !exists(manifestFile) {
		start()
	}
	a.followFiles(ctx, []string{manifestFile}, "waiting for the file to change", func() error {
		m, err := clientcmd.ReadLocalManifest(manifestFile, "", "", a.Getenv, a.Note)
		if err == nil {
			err = m.Apply(ctx, cl, a.Note)
		}
		if err == nil {
			start() // only now, so that the first delivery has the group's settings
		}
		return err
	})
}
