package servercmd

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/container/dropin"
)

func TestDropInChecksTheNeighboursFiles(t *testing.T) {
	var o dropInOptions
	args := "--neighbour-token-file cle1=/token --neighbour-ca cle1=/ca --neighbour-cert /cert --neighbour-key /key"
	if err := newApp(nil, nil, nil, nil).serverCommand(&o.serverOptions).ParseFlags(strings.Fields(args)); err != nil {
		t.Fatal(err)
	}
	for _, file := range []string{"/token", "/ca", "/cert", "/key"} {
		if !slices.Contains(o.files(), file) {
			t.Errorf("%s is not among %q", file, o.files())
		}
	}
}

func TestDropInOpensOnlyWhatWasAskedFor(t *testing.T) {
	const password, guarded = "--requirepass p", "token no-peers any-port"
	config := filepath.Join(t.TempDir(), "node.yaml")
	os.WriteFile(config, fmt.Appendf(nil, "auth: {tokens: [{name: a, scopes: [admin], sha256: %q}]}", strings.Repeat("a", 64)), 0o600)
	for _, c := range []struct{ flags, env, args, config, want string }{
		{args: password, want: "password " + guarded + " flush"},
		{want: "passwordless private " + guarded + " flush warns"},
		{args: "--protected-mode yes", want: "passwordless " + guarded + " flush warns"},
		{args: password + " --user app on >q", want: "password " + guarded + " flush"},
		{args: "--user app on >q", want: "refused"},
		{args: "--requirepass", want: "refused"},
		{env: "REDIS_PASSWORD=p", want: "refused"},
		{env: "REDIS_PASSWORD=p", args: password, want: "password " + guarded + " flush"},
		{env: "REDIS_DISABLE_COMMANDS=FLUSHDB,FLUSHALL", args: password, want: "password " + guarded},
		{flags: "--flush-databases 1", args: password, want: "password " + guarded},
		{flags: "--http 127.0.0.1:1 --peer 127.0.0.1:2", args: password, want: "password token flush"},
		{flags: "--valkey-acl /acl", env: "REDIS_PASSWORD=p", want: guarded + " flush"},
		{flags: "--valkey-acl /acl", args: password, want: "refused"},
		{flags: "--insecure", want: "public-http flush"},
		{flags: "--insecure", args: password, want: "password public-http flush warns"},
		{config: config, want: "refused"},
		{config: config, args: password, want: "password no-peers public-http flush"},
		{config: config, flags: "--insecure", args: password, want: "password public-http flush"},
	} {
		o := dropInOptions{env: dropin.ParseEnvironment(strings.Fields(c.env))}
		o.flags = newApp(nil, nil, nil, nil).serverCommand(&o.serverOptions).Flags()
		if err := o.flags.Parse(strings.Fields(c.flags)); err != nil {
			t.Fatal(err)
		}
		o.Security.File = c.config
		err := o.adopt(strings.Fields(c.args))
		if (err != nil) != (c.want == "refused") {
			t.Errorf("%+v: %v", c, err)
		}
		for name, got := range map[string]bool{
			"password": o.Valkey.Password != nil && *o.Valkey.Password == "p", "passwordless": o.Valkey.Passwordless,
			"private": o.Valkey.PrivateNetworks, "token": o.Security.LocalToken != "", "no-peers": o.Container.NoPeers,
			"any-port": o.Container.AnyHTTPPort, "public-http": strings.HasPrefix(o.HTTP, "0.0.0.0"),
			"flush": o.flags.Changed("flush-allowed"), "warns": len(o.warnings) > 0,
		} {
			if err == nil && got != slices.Contains(strings.Fields(c.want), name) {
				t.Errorf("%+v: %s is %t", c, name, got)
			}
		}
	}
}
