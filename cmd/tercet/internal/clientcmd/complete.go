package clientcmd

import (
	"context"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/internal/input/routefile"
	"tercet.dev/tercet/server/api"
)

// completionsMax bounds the names offered at once.
const completionsMax = 1000

// lister returns the names that start with prefix. args are the arguments typed so far.
type lister func(ctx context.Context, cl *api.Client, args []string, prefix string) []string

// addCompletion makes cmd and its subcommands complete what their usage lines call TOPIC, GROUP and CELL, subscription IDs, schedule
// names, and the flags --group, --topic and --context.
func (a *app) addCompletion(cmd *cobra.Command) {
	for _, child := range cmd.Commands() {
		a.addCompletion(child)
	}
	if cmd.Flags().Lookup("context") == nil {
		return // it calls no cluster
	}
	listers := map[string]lister{"TOPIC": listTopics, "[TOPIC]": listTopics, "GROUP": listGroups, "CELL": listCells}
	if cmd.HasParent() && cmd.Parent().Name() == "subscription" {
		listers["ID"], listers["ID..."] = listSubscriptions, listSubscriptions
	}
	if cmd.HasParent() && cmd.Parent().Name() == "schedule" {
		listers["NAME"], listers["NAME..."] = listSchedules, listSchedules
	}
	operands := strings.Fields(cmd.Use)[1:]
	cmd.ValidArgsFunction = func(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
		at := len(args)
		if strings.HasSuffix(cmd.Use, "...") {
			at = min(at, len(operands)-1)
		}
		if at < len(operands) && operands[at] == "FILE" {
			return nil, cobra.ShellCompDirectiveDefault
		}
		if at >= len(operands) || listers[operands[at]] == nil {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return a.completer(listers[operands[at]])(cmd, args, prefix)
	}
	// Registering fails only for a flag that the command does not have.
	_ = cmd.RegisterFlagCompletionFunc("group", a.completer(listGroups))
	_ = cmd.RegisterFlagCompletionFunc("topic", a.completer(listTopics))
	_ = cmd.RegisterFlagCompletionFunc("context", a.completeContexts)
}

func (a *app) completer(list lister) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
		names := a.CompleteFromCluster(cmd, func(ctx context.Context, cl *api.Client) []string { return list(ctx, cl, args, prefix) })
		// A Valkey key can hold any bytes, and the completion scripts pass names through the shell's expansion.
		names = slices.DeleteFunc(names, func(name string) bool { return !strings.HasPrefix(name, prefix) || !plainName.MatchString(name) })
		return names, cobra.ShellCompDirectiveNoFileComp
	}
}

// plainName matches the names that need no quoting in a shell.
var plainName = regexp.MustCompile(`^[\pL\pN_][\pL\pN_.:@/+-]*$`)

func listTopics(ctx context.Context, cl *api.Client, _ []string, prefix string) (names []string) {
	page, _ := cl.Topics(ctx, justBefore(prefix), completionsMax) // a failure completes nothing
	for _, t := range page.Topics {
		names = append(names, t.Name)
	}
	return names
}

func listGroups(ctx context.Context, cl *api.Client, args []string, prefix string) (names []string) {
	if len(args) == 0 {
		return nil
	}
	page, _ := cl.Groups(ctx, args[0], justBefore(prefix), completionsMax)
	for _, g := range page.Groups {
		names = append(names, g.Name)
	}
	if encoded := routefile.Group(prefix); encoded != prefix {
		page, _ = cl.Groups(ctx, args[0], justBefore(encoded), completionsMax)
		for _, g := range page.Groups {
			names = append(names, g.Name)
		}
	}
	for i, name := range names {
		if file := routefile.Label(name); strings.HasPrefix(file, prefix) && plainName.MatchString(file) {
			names[i] = file
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

func listCells(ctx context.Context, cl *api.Client, _ []string, _ string) (ids []string) {
	all, _ := cl.Cells(ctx)
	for _, c := range all.Cells {
		ids = append(ids, strconv.Itoa(c.ID))
	}
	return ids
}

func listSubscriptions(ctx context.Context, cl *api.Client, _ []string, _ string) (ids []string) {
	all, _ := cl.Subscriptions(ctx)
	for _, s := range all {
		ids = append(ids, s.ID)
	}
	return ids
}

func listSchedules(ctx context.Context, cl *api.Client, _ []string, prefix string) (names []string) {
	page, _ := cl.SchedulePage(ctx, justBefore(prefix))
	for _, s := range page.Schedules {
		names = append(names, s.Name)
	}
	return names
}

// justBefore returns a page cursor that sorts directly before the names with the prefix. Cursors are exclusive.
func justBefore(prefix string) string {
	last, size := utf8.DecodeLastRuneInString(prefix)
	if size == 0 {
		return ""
	}
	return prefix[:len(prefix)-size] + string(last-1) + "~"
}

func (a *app) completeContexts(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
	all, err := a.LoadContexts()
	if err != nil {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	return all.Names(), cobra.ShellCompDirectiveNoFileComp
}
