package hostsetup

import (
	"context"
	"fmt"
	"net"
	"time"

	"tercet.dev/tercet/cmd/tercet/internal/host/systemd"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft"
)

// listenTimeout bounds the wait for the service's process to open its ports.
const listenTimeout = time.Minute

// startServices never restarts a member, because another one may be down.
func (h *Host) startServices(ctx context.Context) error {
	if !raft.Belongs(h.data) {
		if err := h.stopService(ctx); err != nil {
			return err
		}
	}
	for _, step := range []string{
		"daemon-reload", "enable tercet.service", "enable --now tercet-backup.timer",
		"start --no-block tercet.service", // it becomes active only once the cluster has bootstrapped
	} {
		if err := systemd.Control(ctx, step); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, listenTimeout)
	defer cancel()
	for {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", h.setting("http"))
		if err == nil {
			return conn.Close()
		}
		if !syncutil.Sleep(ctx, 100*time.Millisecond) {
			return fmt.Errorf("the node has not started: %w; `journalctl -u tercet` says why", err)
		}
	}
}

// stopService stops a node that an earlier run has started, and checks that nothing else has its ports.
func (h *Host) stopService(ctx context.Context) error {
	if err := systemd.Control(ctx, "stop tercet.service"); err != nil {
		return err
	}
	for _, key := range []string{"http", "peer", "valkey"} {
		if addr := h.setting(key); addr != "" {
			l, err := new(net.ListenConfig).Listen(ctx, "tcp", addr)
			if err != nil {
				return refuse("the %s port is not available: %w", key, err)
			}
			l.Close()
		}
	}
	return nil
}
