package main

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/dropin"
	"tercet.dev/tercet/raft"
)

// valkeyVolume is where Valkey's image keeps its data.
const valkeyVolume = "/data"

// dropInCommand returns what valkey-server and redis-server run in the Dockerfile's target "valkey".
func (a *app) dropInCommand() *cobra.Command {
	var o serverOptions
	cmd := a.serverCommand(&o)
	cmd.Use, cmd.Short = "valkey-server", "Run one node with the options of valkey-server"
	cmd.Long = `Runs a cluster of one, with Valkey on port 6379 and the data in /data/tercet. It needs --requirepass or
TERCET_INSECURE=true. With a password alone, HTTP (port 7300) stays on loopback.

It obeys --requirepass, --port, --bind, --dir, --loglevel and --notify-keyspace-events. It accepts the usual
options for persistence and eviction, which have no effect. The settings of "tercet server" come from the
environment.`
	cmd.Example = cli.Examples("valkey-server --appendonly yes --requirepass PASSWORD")
	cmd.DisableFlagParsing, cmd.Args = true, cobra.ArbitraryArgs
	cmd.Flags().VisitAll(func(f *pflag.Flag) { f.Hidden = true })
	serve := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		switch {
		case len(args) == 1 && slices.Contains([]string{"-h", "--help"}, args[0]):
			return cmd.Help()
		case len(args) == 1 && slices.Contains([]string{"-v", "--version"}, args[0]):
			return a.PrintVersion()
		}
		given, err := dropin.Parse(args)
		if err == nil {
			err = o.adopt(cmd.Flags(), &given)
		}
		if err != nil {
			return cli.Usage(err)
		}
		if err := prepareVolume(cmp.Or(given.Dir, valkeyVolume), o.Data); err != nil {
			return cli.WithExit(cli.ExitPrecondition, err)
		}
		o.ready = func(log hclog.Logger) {
			if notice := given.Notice(); notice != "" {
				log.Warn(notice)
			}
			fmt.Fprintln(a.Out, "* Ready to accept connections tcp") // Testcontainers waits for Valkey's words
		}
		return serve(cmd, nil)
	}
	return cmd
}

// adopt lays the options of valkey-server over the settings from the environment.
func (o *serverOptions) adopt(flags *pflag.FlagSet, given *dropin.Options) error {
	switch {
	case o.Valkey.ACL != "" && given.Password != "":
		return errors.New("--requirepass and TERCET_VALKEY_ACL exclude each other: put the password into the ACL file")
	case o.Valkey.ACL != "":
	case given.Password == "" && !o.Insecure:
		return errors.New("no password is set\nhint: add --requirepass PASSWORD; an empty one counts as none\nhint: " + insecureHint)
	default:
		o.Valkey.Password = &given.Password
	}
	defaults := imageDefaults(o.Insecure)
	defaults["data"] = filepath.Join(cmp.Or(given.Dir, valkeyVolume), "tercet")
	if !o.Insecure && o.lacksAuthentication() {
		delete(defaults, "http")
	}
	if err := setDefaults(flags, defaults); err != nil {
		return err
	}
	if given.Dir != "" {
		o.Data = defaults["data"]
	}
	if host, port, err := net.SplitHostPort(o.Valkey.Addr); err == nil {
		o.Valkey.Addr = net.JoinHostPort(cmp.Or(given.Host, host), cmp.Or(given.Port, port))
	}
	o.Valkey.KeyEvents = given.KeyEvents
	o.log.level = cmp.Or(given.LogLevel, o.log.level)
	return nil
}

// prepareVolume keeps a new node from starting empty beside data that the user expects it to serve.
func prepareVolume(volume, data string) error {
	if !raft.Belongs(data) {
		if _, err := os.Stat(standaloneData); err == nil && filepath.Clean(data) != standaloneData {
			return fmt.Errorf("%s holds the data of Tercet's default image, and this one would start empty in %s\n"+
				"hint: use that image; or run this one as user 65532, with TERCET_DATA=%[1]s", standaloneData, data)
		}
		if err := dropin.CheckVolume(volume); err != nil {
			return err
		}
	}
	return dropin.Prepare(data)
}
