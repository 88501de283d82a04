package devcmd

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"

	"tercet.dev/tercet/cmd/tercet/internal/clientcmd"
	"tercet.dev/tercet/internal/input/routefile"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/server/wire/preview"
)

const (
	// devData is the default of --data.
	devData = "tercet-data"
	// devSource marks the subscriptions that `tercet dev` made.
	devSource = clientcmd.DevSource
)

func (o *devOptions) checkApp(getenv func(string) (string, bool)) error {
	if len(o.command) > 0 {
		if _, err := exec.LookPath(o.command[0]); err != nil {
			return err
		}
	}
	if o.app == "" {
		if o.deployment != "" {
			return errors.New("--deployment-id needs --app")
		}
		return nil
	}
	if _, set := getenv(preview.Variable); set {
		return fmt.Errorf("--app subscribes no preview's topics; unset %s", preview.Variable)
	}
	u, err := url.Parse(o.app)
	if err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
		return fmt.Errorf("--app %q: want an http or https URL", o.app)
	}
	_, err = clientcmd.ReadVercel(o.vercelJSON, o.app, o.deployment, devSource, func(string, ...any) {})
	if err != nil {
		return fmt.Errorf("--vercel-json: %w", err)
	}
	_, _, err = o.readApp(getenv, func(string, ...any) {})
	return err
}

// readApp returns the subscriptions of the application's triggers, and its manifest if it has one.
func (o *devOptions) readApp(getenv func(string) (string, bool), warn func(string, ...any)) ([]wire.Subscription, *clientcmd.LocalManifest, error) {
	subs, err := clientcmd.ReadVercel(o.vercelJSON, o.app, o.deployment, devSource, warn)
	if err != nil || !exists(o.appManifest()) {
		return subs, nil, err
	}
	m, err := clientcmd.ReadLocalManifest(o.appManifest(), o.vercelJSON, o.deployment, getenv, warn)
	if err != nil {
		return nil, nil, err
	}
	return subs, m, m.CompleteTriggers(subs, warn)
}

// appManifest returns the manifest beside the file of triggers, or else the one in the working directory.
func (o *devOptions) appManifest() string {
	if beside := filepath.Join(filepath.Dir(o.vercelJSON), manifestFile); exists(beside) {
		return beside
	}
	return manifestFile
}

// followVercel runs the application, and keeps the cluster what the vercel.json and the manifest say, until ctx ends.
func (a *app) followVercel(ctx context.Context, cl *api.Client, o devOptions) {
	secret, err := signingSecret(o.secretFile())
	if err != nil {
		a.Note("--app: %v", err)
		return
	}
	a.Note("pushes are signed with %s=%s", secretVariables(filepath.Dir(o.vercelJSON))[0], secret)
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() { a.runApp(ctx, o, o.appVariables(cl.Servers(), secret)) })
	a.followFiles(ctx, []string{o.vercelJSON, o.appManifest()}, "the subscriptions stay as they are until the file changes", func() error {
		return a.applyVercel(ctx, cl, o, secret)
	})
}

func (o *devOptions) secretFile() string { return filepath.Join(o.data, "webhook.secret") }

// signingSecret returns the secret of the application's subscriptions. A cluster never reveals a stored one, so it is kept in a file.
func signingSecret(file string) (string, error) {
	secret, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		key := make([]byte, 32)
		rand.Read(key)
		secret = base64.StdEncoding.AppendEncode([]byte("whsec_"), key)
		err = os.WriteFile(file, secret, 0o600)
	}
	return strings.TrimSpace(string(secret)), err
}

// applyVercel makes the cluster what the vercel.json and the manifest say now.
func (a *app) applyVercel(ctx context.Context, cl *api.Client, o devOptions, secret string) error {
	subs, manifest, err := o.readApp(a.Getenv, a.Note)
	if err == nil && manifest != nil {
		err = manifest.Apply(ctx, cl, a.Note)
	}
	if err != nil {
		return err
	}
	for i := range subs {
		// An existing subscription keeps its secret, which the application may have. ApplySubscriptions reports an invalid one.
		if planned, err := cl.CreateSubscription(ctx, subs[i], true); err == nil && planned.Change == "created" {
			subs[i].Secret = secret
		}
	}
	err = clientcmd.ApplySubscriptions(ctx, cl, devSource, subs, func(s clientcmd.Applied) error {
		switch s.Change {
		case "created", "changed":
			a.Note("pushing %s to %s, as group %s", s.Topic, s.URL, routefile.Label(s.ConsumerGroup))
		case "deleted":
			a.Note("no longer pushing %s to %s", s.Topic, s.URL)
		case "unchanged":
			if ctx.Err() == nil {
				a.Note("pushing %s to %s, as group %s, as before", s.Topic, s.URL, routefile.Label(s.ConsumerGroup))
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, s := range subs {
		s.Secret = secret
		if planned, err := cl.CreateSubscription(ctx, s, true); err == nil && planned.Change != "unchanged" {
			a.Note("pushes to %s keep an earlier secret; to use this one, run %s",
				s.URL, shell.Code("tercet subscription rotate %s --secret-file %s", planned.ID, o.secretFile()))
		}
	}
	return nil
}
