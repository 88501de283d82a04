package clientcmd

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/input/routefile"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

// WithClient is cli.App.WithClient, except that the operand GROUP and the flag --group may be a route's file.
func (a *app) WithClient(c *cli.Connection, do func(context.Context, *api.Client, []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		return a.App.WithClient(c, func(ctx context.Context, cl *api.Client, args []string) error {
			if err := a.resolveRouteFile(ctx, cl, cmd, args); err != nil {
				return err
			}
			err := do(ctx, cl, args)
			if errors.Is(err, errs.Of(errs.GroupNotFound)) && len(args) > 1 && routefile.Label(args[1]) != args[1] {
				a.Note("a renamed route keeps the group of its former file: see %s", shell.Code("tercet group list %s", args[0]))
			}
			return err
		})(cmd, args)
	}
}

// resolveRouteFile replaces a route's file in a command's operands and flags by its group. A Valkey group can
// have any name, so one that is named like a file takes precedence.
func (a *app) resolveRouteFile(ctx context.Context, cl *api.Client, cmd *cobra.Command, args []string) error {
	file, _ := cmd.Flags().GetString("group") // empty without the flag
	operand := slices.Index(strings.Fields(cmd.Use)[1:], "GROUP")
	if operand >= 0 {
		file = args[operand]
	}
	if len(args) == 0 || !routefile.Is(file) {
		return nil
	}
	if literal, err := groupExists(ctx, cl, args[0], file); literal || err != nil {
		return err
	}
	group := groupOfFile(file)
	if operand < 0 {
		return cmd.Flags().Set("group", group)
	}
	if cmd.Name() == "create" {
		exists, err := groupExists(ctx, cl, args[0], group)
		if err != nil {
			return err
		}
		if !exists {
			a.Note("WARNING: this creates a group for Valkey consumers; the group of the route in %s is %s", file, group)
			return nil
		}
	}
	args[operand] = group
	return nil
}

// groupOfFile returns the group of a route's file, and any other name as it is.
func groupOfFile(name string) string {
	if !routefile.Is(name) {
		return name
	}
	return routefile.Group(strings.TrimPrefix(name, "./"))
}

// groupsOfFiles applies groupOfFile to both sides of a manifest's keepGroups.
func groupsOfFiles(kept map[string]string) map[string]string {
	groups := make(map[string]string, len(kept))
	for name, former := range kept {
		groups[groupOfFile(name)] = groupOfFile(former)
	}
	return groups
}

// groupExists takes a lasting refusal, as by a gateway, for a no.
func groupExists(ctx context.Context, cl *api.Client, topic, group string) (bool, error) {
	_, err := cl.Group(ctx, topic, group)
	if e, ok := errors.AsType[*api.Error](err); ok && cli.ExitCode(e) != cli.ExitUnavailable && cli.ExitCode(e) != cli.ExitOutcomeUnknown {
		return false, nil
	}
	return err == nil, err
}

// labelled gives a group the name of its route's file, unless the output is JSON.
func (a *app) labelled(g wire.Group, err error) (wire.Group, error) {
	if a.Output != cli.OutputJSON {
		g.Name = routefile.Label(g.Name)
	}
	return g, err
}
