package daemon

import (
	"context"
	"os"

	"tercet.dev/tercet/server/doctor"
	"tercet.dev/tercet/server/internal/console"
)

func (n *Node) openConsole() {
	o := console.Options{Node: n.Raft, Cells: n.cells, Logger: n.log.Named("console")}
	scheme := "http"
	if n.security.TLS != nil {
		scheme = "https"
	}
	o.Diagnose = func(ctx context.Context) ([]doctor.Finding, error) {
		return doctor.FromNode(ctx, n.cells.Outline().Self, n.Raft.Status().ID, scheme, n.cells.Monitor)
	}
	if n.cfg.ConsoleKill {
		o.Kill = func() {
			if self, err := os.FindProcess(os.Getpid()); err == nil {
				_ = self.Kill() // a process may always signal itself
			}
		}
	}
	n.console = console.New(o)
	n.onClose(n.console.Close)
}
