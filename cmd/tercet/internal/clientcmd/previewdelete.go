package clientcmd

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/wire/preview"
)

func (a *app) previewCommand() *cobra.Command {
	const examples = `
			tercet preview delete shop-pr-12
			tercet preview delete shop-pr-12 --confirm shop-pr-12
			tercet preview delete fix/cart --confirm fix/cart -o json`
	var again, file string
	return a.noun("preview", "Delete the preview of a closed branch", examples,
		a.verb("delete NAME", "Delete a preview with its topics",
			`Lists the tokens, schedules, subscriptions and topics of a preview, and with --confirm deletes them.
NAME is the value that TERCET_PREVIEW had for 'tercet apply'; this command does not read that variable.
It deletes nothing, and exits 4, if the project's manifest has another source than the preview.
If it is interrupted, run it again. The exit code is 3 if nothing is left. See docs/nextjs.md.`, examples, cobra.ExactArgs(1),
			func(f *pflag.FlagSet) {
				f.StringVar(&again, "confirm", "", "repeat the preview's `name`; this cannot be undone")
				f.StringVarP(&file, "file", "f", "", "manifest `file` of the project (default: tercet.yaml or tercet.yml, if it is here)")
			},
			func(ctx context.Context, cl *api.Client, args []string) error {
				return a.deletePreview(ctx, cl, args[0], again, file)
			}))
}

// A previewPart is something that is deleted with a preview.
type previewPart struct {
	Kind    string `json:"kind"`
	Name    string `json:"name"`
	Detail  string `json:"detail"`
	Deleted bool   `json:"deleted"`

	source string
	delete func(ctx context.Context, name string) error
}

func (a *app) deletePreview(ctx context.Context, cl *api.Client, name, again, file string) error {
	prefix, err := preview.Prefix(name)
	if err != nil {
		return cli.Usage(err)
	}
	users, err := a.previewUsers(ctx, cl, prefix)
	if err != nil {
		return err
	}
	for _, p := range users {
		if p.source != "" && !strings.HasPrefix(p.source, prefix) {
			return cli.WithExit(cli.ExitPrecondition,
				fmt.Errorf("nothing was deleted: %s %s of the source %q uses the preview's topics; delete it first", p.Kind, p.Name, p.source))
		}
	}
	if err := a.checkPreviewOwner(ctx, cl, name, file, users); err != nil {
		return err
	}
	topics, err := previewTopics(ctx, cl, prefix)
	if err != nil {
		return err
	}
	unconfirmed := confirmed(name, again)
	for _, parts := range [][]previewPart{users, topics} {
		// The first call keeps a hand-over from subscribing again, and the second waits for the pushes to stop.
		if unconfirmed == nil {
			if err := unlessOlderRelease(cl.ForgetPreview(ctx, name)); err != nil {
				return err
			}
		}
		if err := a.deleteParts(ctx, parts, unconfirmed != nil); err != nil {
			return err
		}
	}
	if unconfirmed == nil {
		if err := forgetDeclarations(ctx, cl, prefix); err != nil {
			return err
		}
	}
	if len(users)+len(topics) == 0 {
		return cli.WithExit(cli.ExitNotFound, fmt.Errorf("there is no preview %q: nothing that the token shows starts with %s", name, prefix))
	}
	return unconfirmed
}

// unlessOlderRelease ignores the error of a node that lacks a route.
func unlessOlderRelease(err error) error {
	if e, ok := errors.AsType[*api.Error](err); ok && (e.Status == http.StatusMethodNotAllowed || e.Status == http.StatusNotFound) {
		return nil
	}
	return err
}

func (a *app) deleteParts(ctx context.Context, parts []previewPart, dryRun bool) error {
	for _, p := range parts {
		verb := "would delete"
		if !dryRun {
			if err := p.delete(ctx, p.Name); err != nil && cli.ExitCode(err) != cli.ExitNotFound {
				return fmt.Errorf("%s %s: %w", p.Kind, printable(p.Name), err)
			}
			verb, p.Deleted = "deleted", true
		}
		if err := a.Printf(p, "%s %s %s (%s)\n", verb, p.Kind, printable(p.Name), p.Detail); err != nil {
			return err
		}
	}
	return nil
}

// previewUsers returns what would create a preview's topics again: its tokens, schedules and subscriptions.
func (a *app) previewUsers(ctx context.Context, cl *api.Client, prefix string) (parts []previewPart, _ error) {
	tokens, err := cl.Tokens(ctx)
	if errors.Is(err, errs.Of(errs.Forbidden)) {
		a.Note("warning: the preview's tokens stay, because revoking them needs the scope admin without a topic restriction")
	} else if err != nil {
		return nil, err
	}
	revoke := func(ctx context.Context, name string) error { return cl.RevokeToken(ctx, name, false) }
	outside := func(s auth.Scope) bool { return !strings.HasPrefix(s.Prefix, prefix) }
	for _, t := range tokens.Tokens {
		if scopes, err := auth.ParseScopes(t.Scopes); err == nil && t.Source == "cluster" && !slices.ContainsFunc(scopes, outside) {
			parts = append(parts, previewPart{Kind: "token", Name: t.Name, Detail: strings.Join(t.Scopes, " "), delete: revoke})
		}
	}
	schedules, err := cl.Schedules(ctx)
	if err != nil && !isNotFound(err) {
		return nil, err
	}
	for _, s := range schedules {
		if strings.HasPrefix(s.Topic, prefix) {
			parts = append(parts, previewPart{Kind: "schedule", Name: s.Name, Detail: s.Cron, source: s.Source, delete: cl.DeleteSchedule})
		}
	}
	subscriptions, err := cl.Subscriptions(ctx)
	for _, s := range subscriptions {
		if strings.HasPrefix(s.Topic, prefix) {
			parts = append(parts, previewPart{Kind: "subscription", Name: s.ID, Detail: s.URL, source: s.Source, delete: cl.DeleteSubscription})
		}
	}
	return parts, err
}

func previewTopics(ctx context.Context, cl *api.Client, prefix string) (parts []previewPart, _ error) {
	for after := prefix[:len(prefix)-1]; ; {
		page, err := cl.TopicsOfAllCells(ctx, after, 1000)
		if err != nil {
			return nil, err
		}
		for _, t := range page.Topics {
			if strings.HasPrefix(t.Name, prefix) {
				detail := fmt.Sprintf("%d stored, %d delayed", t.Stored, t.Delayed)
				parts = append(parts, previewPart{Kind: "topic", Name: t.Name, Detail: detail, delete: cl.DeleteTopic})
			}
		}
		after = page.Next
		if after == "" || after > prefix && !strings.HasPrefix(after, prefix) {
			return parts, nil
		}
	}
}
