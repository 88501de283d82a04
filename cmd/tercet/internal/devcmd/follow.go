package devcmd

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/local"
	"tercet.dev/tercet/cmd/tercet/internal/project/pushwatch"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/server/api"
)

// followEvery is how often `tercet dev` looks whether a project's file has changed.
const followEvery = 500 * time.Millisecond

// follow prints a cluster's failed pushes, and runs the application or worker if there is one, until ctx ends.
func (a *app) follow(ctx context.Context, cluster *local.Cluster, o devOptions, token string) {
	cl, err := api.New(api.Options{Servers: cluster.URLs(), Token: token, UserAgent: "tercet/" + a.Version})
	if err != nil {
		a.Note("%v", err)
		return
	}
	defer cl.Close()
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() { pushwatch.Run(ctx, cl, a.Note) })
	if o.app == "" && len(o.command) == 0 {
		return
	}
	if o.data == devData { // it is in the project, and may hold the signing secret
		if err := os.WriteFile(filepath.Join(devData, ".gitignore"), []byte("*\n"), 0o666); err != nil {
			a.Note("%v", err)
		}
	}
	if o.app != "" {
		a.followVercel(ctx, cl, o)
	} else {
		a.followManifest(ctx, cl, o)
	}
}

// followFiles calls apply for each version of the files while the first one exists, until ctx ends. meanwhile is printed with an error
// that only an edit can fix.
func (a *app) followFiles(ctx context.Context, files []string, meanwhile string, apply func() error) {
	var done []string
	for {
		// The whole content is compared: editors replace files, and times are coarse.
		contents := make([]string, len(files))
		for i, file := range files {
			data, _ := os.ReadFile(file) // apply reports the error
			contents[i] = string(data)
		}
		if exists(files[0]) && !slices.Equal(done, contents) {
			done = contents
			err := apply()
			switch code := cli.ExitCode(err); {
			case err == nil || ctx.Err() != nil:
			case code == cli.ExitUnavailable || code == cli.ExitOutcomeUnknown:
				done = nil
				a.Note("%v; trying again", err)
			default:
				a.Note("%v; %s", err, meanwhile)
			}
		}
		if !syncutil.Sleep(ctx, followEvery) {
			return
		}
	}
}
