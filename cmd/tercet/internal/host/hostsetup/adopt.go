package hostsetup

import (
	"context"
	"regexp"
	"strings"

	"go.yaml.in/yaml/v4"

	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
	"tercet.dev/tercet/cmd/tercet/internal/host/systemd"
	"tercet.dev/tercet/internal/input/userfile"
)

// firstRecipient matches the directory's key in the timer's options, where setup puts it before any that the user has added.
var firstRecipient = regexp.MustCompile(`--encrypt-to(?:=|\s+)(age1\w+)`)

// Adopt hands a node over from a lost directory to a new one, whose founding bundle this is. The host gets that directory's
// admin token, backup key and ID, and keeps its data, its certificate and its other settings.
func (h *Host) Adopt(ctx context.Context, b *bundle.Bundle) error {
	r, err := h.readRecord()
	switch {
	case err != nil:
		return err
	case b.Install == nil || b.Install.Restore != nil:
		return refuse("--adopt needs a bundle from `tercet cluster init`; nothing was changed")
	case r.Directory == "":
		return refuse("%s has no node from `tercet setup`; check the host, sudo and --dir", h.secrets)
	case r.Node.ID != b.Node.ID || r.Node.Host != b.Node.Host:
		return refuse("the bundle is for %s on %s, and this host runs %s on %s; nothing was changed\n"+
			"hint: give `tercet cluster init` the cluster's hosts in the order n1, n2, n3", b.Node.ID, b.Node.Host, r.Node.ID, r.Node.Host)
	case r.isOf(b) && b.Created.Before(r.Created):
		return refuse("this host belongs to the bundle's directory, and has installed a later bundle; nothing was changed")
	}
	config, err := h.withAdmin(b.Install.AdminSHA256)
	if err != nil {
		return err
	}
	env, _, err := h.timerEnvironment()
	if err != nil {
		return err
	}
	key := bundle.Changes{At: r.Applied, Recipient: b.Install.Backup.Recipient}
	if lost := firstRecipient.FindStringSubmatch(lookUp(env, "BACKUP_OPTIONS")); lost != nil && lost[1] != key.Recipient {
		key.OldRecipients = lost[1:]
		h.note("the timer no longer encrypts to %s", lost[1])
	}
	r.Directory = b.Directory // applyChanges stores it
	if err := h.applyChanges(key, r); err != nil {
		return err
	}
	if err := h.rewrite(h.Config, config, r); err != nil || h.service == nil {
		return err
	}
	return systemd.Control(ctx, "try-reload-or-restart "+string(NodeService))
}

// withAdmin returns the configuration file with another hash for the token admin, and otherwise unchanged.
func (h *Host) withAdmin(hash string) (string, error) {
	text, err := userfile.Read(h.Config)
	if err != nil {
		return "", err
	}
	var config struct {
		Auth struct {
			Tokens []struct{ Name, SHA256 string }
		}
	}
	if err := yaml.Unmarshal(text, &config); err != nil {
		return "", refuse("%s: %w; nothing was changed", h.Config, err)
	}
	for _, token := range config.Auth.Tokens {
		if token.Name == "admin" && token.SHA256 != "" {
			return strings.ReplaceAll(string(text), token.SHA256, hash), nil
		}
	}
	return "", refuse("%s has no token named admin; nothing was changed\nhint: add this under auth.tokens, remove the lost token, "+
		"and run setup again:\n  - {name: admin, sha256: %q, scopes: [admin, publish, receive]}", h.Config, hash)
}
