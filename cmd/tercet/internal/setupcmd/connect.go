package setupcmd

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/host/clusterdir"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/internal/input/userfile"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/wire"
)

// A cluster is the cluster of a directory, whatever the current context and the environment name.
type cluster struct {
	*app
	dir    *clusterdir.Dir
	client *api.Client
}

func (a *app) withCluster(ctx context.Context, d *clusterdir.Dir, f func(context.Context, *cluster) error) error {
	cl, err := a.Connect(d.Nodes.URLs(), d.Path(clusterdir.AdminToken), d.CAFile())
	if err != nil {
		return err
	}
	defer cl.Close()
	ctx, cancel := a.Interruptible(ctx)
	defer cancel()
	return f(ctx, &cluster{a, d, cl})
}

// ensureToken stores the hash of the token in a file of the directory, unless an earlier run has done so.
func (c *cluster) ensureToken(ctx context.Context, name, file, scope string) error {
	secret, err := c.dir.Secret(file)
	if err != nil {
		return err
	}
	hash, err := auth.HashSecret(secret)
	if err != nil {
		return fmt.Errorf("%s: %w", c.dir.Path(file), err)
	}
	_, err = c.client.CreateToken(ctx, wire.NewToken{Name: name, SHA256: hash, Scopes: []string{scope}}, false)
	if err != nil && !errors.Is(err, errs.Of(errs.Conflict)) {
		return fmt.Errorf("creating the token %s: %w", name, err)
	}
	return nil
}

// contextFor returns the user's contexts and the absolute path of a directory, whose last element names its context.
// It fails if that context is another cluster's.
func (a *app) contextFor(dir string) (all *cli.Contexts, path string, err error) {
	if path, err = filepath.Abs(dir); err != nil {
		return nil, "", err
	}
	if all, err = a.LoadContexts(); err != nil {
		return nil, "", err
	}
	name := filepath.Base(path)
	existing, exists := all.ByName[name]
	theirs, err := userfile.Secret(userfile.ExpandHome(existing.TokenFile, a.Getenv))
	ours, _ := userfile.Secret(filepath.Join(path, clusterdir.AdminToken))
	moved := errors.Is(err, fs.ErrNotExist) && filepath.Base(existing.TokenFile) == clusterdir.AdminToken
	if exists && !moved && (err != nil || theirs != ours) {
		return nil, "", cli.WithExit(cli.ExitPrecondition, fmt.Errorf("the context %s has another token than this directory: "+
			"give the directory another name, or run %s", name, shell.Code("tercet context delete %s", name)))
	}
	return all, path, nil
}

// saveContext creates or updates the directory's context, and returns its name. It leaves the current context alone,
// so that commands meant for `tercet dev` do not go to production.
func (c *cluster) saveContext() (name string, _ error) {
	all, path, err := c.contextFor(c.dir.Path(""))
	if err != nil {
		return "", err
	}
	name = filepath.Base(path)
	saved := all.ByName[name]
	saved.Servers, saved.TokenFile, saved.CA = c.dir.Nodes.URLs(), filepath.Join(path, clusterdir.AdminToken), ""
	if c.dir.CAFile() != "" {
		saved.CA = filepath.Join(path, clusterdir.CACert)
	}
	all.ByName[name] = saved
	return name, all.Save()
}
