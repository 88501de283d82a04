package hostsetup

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/nodecert"
)

// PrepareFlag is the hidden flag with which `tercet setup` calls Prepare for a data directory.
const PrepareFlag = "prepare-data"

// enrolTimeout bounds the wait for a member that signs a replacement's certificate.
const enrolTimeout = 30 * time.Second

// Prepare marks a data directory as setup's, and exchanges the bundle's token for the node's peer certificate.
func Prepare(ctx context.Context, data string, b *bundle.Bundle, log hclog.Logger) error {
	if err := writeMarker(data, b); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, enrolTimeout)
	defer cancel()
	_, err := nodecert.Open(ctx, nodecert.Options{
		Dir: data, Name: b.Node.ID, Token: b.Install.PeerToken, Join: otherPeers(b), Logger: log,
	})
	if refusal, ok := errors.AsType[*raft.StartError](err); ok && errors.Is(err, raft.ErrRefused) {
		return refuse("the cluster refuses this bundle: %s; get a new one from %s", refusal.Message,
			shell.Code("tercet cluster replace %s --dir DIR", b.Node.ID))
	}
	return err
}

func (h *Host) prepareAsUser(ctx context.Context, b *bundle.Bundle) error {
	if b.Restores() {
		if err := h.restoreAsUser(ctx, b); err != nil {
			return err
		}
	} else if !nodecert.Has(h.data) {
		text, err := json.Marshal(b)
		if err := errors.Join(err, h.createOwned(h.data)); err != nil {
			return err
		}
		if _, err := h.runAsUser(ctx, nil, text, "setup", "--"+PrepareFlag, h.data); err != nil {
			return err
		}
	}
	_, err := h.runAsUser(ctx, nil, nil, "server", "--config", h.Config, "--check-config")
	return err
}
