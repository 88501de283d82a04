package setupcmd

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
	"tercet.dev/tercet/cmd/tercet/internal/host/clusterdir"
	"tercet.dev/tercet/cmd/tercet/internal/host/probe"
	"tercet.dev/tercet/internal/input/shell"
)

// cancelRestore returns the directory to the cluster that a restore was to replace.
func (a *app) cancelRestore(ctx context.Context, d *clusterdir.Dir, confirmed bool) error {
	if !d.State().InRestore() {
		return cli.WithExit(cli.ExitPrecondition, fmt.Errorf("%s has no unfinished restore; its hosts are %s", d.Path(""), hosts(d.Nodes)))
	}
	ca, err := d.CA()
	if err != nil {
		return cli.Usage(err)
	}
	abandoned := d.Nodes
	for _, answer := range probe.Hosts(ctx, abandoned, ca) {
		if answer.Kind == probe.Stranger {
			a.Note("warning: %s", answer)
		} else if !a.isOldNode(ctx, d, answer) {
			return cli.WithExit(cli.ExitPrecondition, fmt.Errorf("nothing was changed: a node of the restore runs at %s\n"+
				"hint: to give up its data, stop it for good with `systemctl disable --now tercet tercet-backup.timer`; "+
				"to keep it, run: %s", answer.Node.Host, finishLine(d)))
		}
	}
	if err := context.Cause(ctx); err != nil {
		return err
	}
	if !confirmed {
		return cli.WithExit(cli.ExitPrecondition, fmt.Errorf("nothing was changed: a restored node on %s may only be cut off from "+
			"this machine, and two clusters would both deliver the backup's messages\n"+
			"hint: make sure that none runs or will start again, and add --new-hosts-gone", hosts(abandoned)))
	}
	if err := d.CancelRestore(); err != nil {
		return err
	}
	if _, err := (&cluster{app: a, dir: d}).saveContext(); err != nil { // `finish` may have given it the new hosts
		a.Note("warning: the context was not updated: %v", err)
	}
	a.Note("delete every copy of the restore's bundles: the first holds the backups' key, and can still restore a second cluster")
	if d.State() == clusterdir.Founding {
		a.Note("the old cluster's set-up was not complete: repeat `tercet cluster init`, each `tercet setup`, and %s", finishLine(d))
	}
	return a.Printf(map[string]any{"servers": d.Nodes.URLs()}, "The restore is cancelled, and %s has its old hosts again: %s.\n",
		d.Path(""), hosts(d.Nodes))
}

// isOldNode tells the clusters apart when a restore reuses an address. Only the restored one has the token of its
// first host's timer.
func (a *app) isOldNode(ctx context.Context, d *clusterdir.Dir, answer probe.Answer) bool {
	reused := slices.ContainsFunc(d.Restore.OldNodes, func(n bundle.Node) bool { return n.Host == answer.Node.Host })
	if !reused || answer.Kind != probe.Member {
		return false
	}
	first := slices.IndexFunc(d.Nodes, func(n bundle.Node) bool { return n.ID == "n1" })
	_, file := clusterdir.BackupToken(d.Nodes[max(first, 0)])
	rejected, _ := a.rejectsToken(ctx, d, bundle.Nodes{answer.Node}, file) // without the token, it may be either
	return rejected
}

func hosts(nodes bundle.Nodes) string {
	var all []string
	for _, n := range nodes {
		all = append(all, n.Host)
	}
	return strings.Join(all, ", ")
}

func cancelLine(d *clusterdir.Dir) string {
	return shell.Command("tercet cluster restore %s --cancel", d.Path(""))
}
