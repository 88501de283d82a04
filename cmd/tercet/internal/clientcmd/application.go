package clientcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/input/routefile"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

// addRoutes adds a deployment to the application, even without subscriptions. app is set for a vercel entry.
func (d *desired) addRoutes(deployment, app string, subs ...wire.Subscription) {
	if d.apps == nil {
		d.apps = map[string]string{}
	}
	if app != "" {
		d.apps[app] = deployment
	}
	a := &d.application
	i := slices.IndexFunc(a.Deployments, func(o wire.ApplicationDeployment) bool { return o.ID == deployment })
	if i < 0 {
		i, a.Deployments = len(a.Deployments), append(a.Deployments, wire.ApplicationDeployment{ID: deployment})
	}
	for _, s := range subs {
		route := wire.ApplicationRoute{Topic: s.Topic, ConsumerGroup: s.ConsumerGroup, Endpoint: cmp.Or(app, s.URL), Vercel: app != ""}
		a.Deployments[i].Routes = append(a.Deployments[i].Routes, route)
	}
}

// keepGroups gives renamed routes their former groups. kept maps each derived name to the former one.
func keepGroups(subs []wire.Subscription, kept map[string]string, item manifestItem, warn warnFunc) error {
	kept = groupsOfFiles(kept)
	var derived []string
	for i := range subs {
		s := &subs[i]
		derived, s.ConsumerGroup = append(derived, routefile.Label(s.ConsumerGroup)), cmp.Or(kept[s.ConsumerGroup], s.ConsumerGroup)
	}
	for _, group := range slices.Sorted(maps.Keys(kept)) {
		switch name := routefile.Label(group); {
		case kept[group] == "":
			return item.errorf("keepGroups: %s needs the route's former group, as in {api/new.js: api/old.js}", name)
		case !slices.Contains(derived, name): // no error, because a rollback may bring the former vercel.json
			item.warn(warn, fmt.Sprintf("keepGroups: no trigger has the group %s; write {NEW: FORMER}, where NEW is one of %v", name, derived))
		}
	}
	return nil
}

// fileGroup undoes keepGroups. It returns "" unless the entry is a vercel.json.
func fileGroup(item manifestItem, group string) string {
	if _, trigger := item.values["app"]; !trigger {
		return ""
	}
	var kept map[string]string
	node := item.values["keepGroups"]
	_ = node.Decode(&kept) // readManifest has checked it
	kept = groupsOfFiles(kept)
	for _, name := range slices.Sorted(maps.Keys(kept)) {
		if kept[name] == group {
			return name
		}
	}
	return group
}

// checkApplication finds out whether the cluster can record the application. A manifest that does not
// depend on that is applied without it.
func (p *planner) checkApplication(ctx context.Context) error {
	if p.application.Source == "" {
		return nil
	}
	err := p.cl.RecordApplication(ctx, p.application, true)
	refusal, refused := errors.AsType[*api.Error](err)
	switch {
	case err == nil:
		return nil
	case p.application.HandOver:
		return fmt.Errorf("handOver needs the application's record: %w", err)
	case isNotFound(err): // the gateway has no such route
	case refused && (refusal.Status == http.StatusForbidden || refusal.Status == http.StatusRequestEntityTooLarge):
		p.warn("WARNING: the deployments of %q are not recorded, so the rules of docs/rollouts.md do not apply: %v", p.source, err)
	default:
		return err
	}
	p.application.Source = ""
	return nil
}

// record stores the application's deployments and routes, unless skip is set.
func (p *planner) record(ctx context.Context, prune, skip bool) error {
	a := p.application
	a.Prune = prune
	if skip || a.Source == "" {
		return nil
	}
	return p.cl.RecordApplication(ctx, a, false)
}

func (a *app) subscriptionHandOver() *cobra.Command {
	var application string
	var dryRun bool
	cmd := a.verb("hand-over DEPLOYMENT", "Give a pruned deployment's messages and dead letters to the current one",
		`Pushes the unfinished messages of a pruned deployment to its application's current deployment, and redrives
its dead letters. Messages that it publishes later go there too. The exit code is 4 if some belong to a route that
no current deployment has. Those in a polling group stay, with a warning. See docs/rollouts.md.`, `
			tercet subscription hand-over dpl_1
			tercet subscription hand-over dpl_1 -o json | jq .redriven
			tercet subscription hand-over dpl_1 && tercet subscription drain dpl_1 --wait 1h && stop-old-deployment`, cobra.ExactArgs(1), nil,
		func(ctx context.Context, cl *api.Client, args []string) error {
			if dryRun {
				plan, err := cl.PlanHandOver(ctx, application, args[0])
				if err != nil {
					return err
				}
				a.showFindings(a.targetFindings(plan.Findings))
				return a.Printf(plan, "nothing was changed\n")
			}
			out, err := cl.HandOver(ctx, application, args[0])
			if err == nil {
				findings := a.targetFindings(out.Findings)
				err = a.Printf(out, "%d redriven\n", out.Redriven)
				a.showFindings(findings)
			}
			switch {
			case err != nil:
				return err
			case out.More:
				return cli.WithExit(cli.ExitPrecondition, errors.New("more dead letters are left; run the command again"))
			case len(out.Skipped) > 0:
				return cli.WithExit(cli.ExitPrecondition, fmt.Errorf("no current deployment takes %s", wire.DescribeGroups(out.Skipped...)))
			}
			return nil
		})
	cmd.Flags().StringVar(&application, "application", "", "`source` of the manifest, if several applications have this deployment ID")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "only say what would run again or stay behind")
	return cmd
}
