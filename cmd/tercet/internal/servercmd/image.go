package servercmd

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/container/dropin"
	"tercet.dev/tercet/cmd/tercet/internal/container/image"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/daemon"
)

// This file holds the defaults of the container image. As ENV or CMD of the Dockerfile, they would
// override the user's configuration file.

const standaloneData = image.Volume + "/data"

// standaloneCommand returns the image's default command, which is `tercet server` with other defaults.
func (a *app) standaloneCommand() *cobra.Command {
	var o serverOptions
	cmd := a.serverCommand(&o)
	cmd.Use, cmd.Short = "standalone", "Run one node on the container's volume (the image's default)"
	cmd.Long = `Runs "tercet server" as a cluster of one, with HTTP on port 7300, Valkey on port 6379, and the data in
/var/lib/tercet/data. It needs tokens in a --config file, or TERCET_INSECURE=true, which also allows any
host name, FLUSHALL, and pushes to private networks.`
	cmd.Example = cli.Examples("docker run -e TERCET_INSECURE=true -p 127.0.0.1:6379:6379 -p 127.0.0.1:7301:7300 tercet")
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		if !o.Insecure && !cmd.Flags().Changed("http") && o.lacksAuthentication() {
			return cli.Usage(errors.New("no authentication is configured\nhint: " + image.InsecureHint +
				"\nhint: otherwise mount a configuration file with tokens under auth, and set TERCET_CONFIG to its path"))
		}
		if unused := dropin.ReadMounts().Unused(standaloneData); unused != "" && !cmd.Flags().Changed("data") {
			loss := fmt.Errorf("the data in %s is lost with this container, because the volume at %s is not used\n"+
				"hint: mount it at %s; if it is for something else, set TERCET_DATA=%[1]s", standaloneData, unused, image.Volume)
			if !raft.Belongs(standaloneData) {
				return cli.WithExit(cli.ExitPrecondition, loss)
			}
			a.Note("warning: %v", loss)
		}
		return setDefaults(cmd.Flags(), imageDefaults(o.Insecure))
	}
	return cmd
}

// lacksAuthentication reports whether HTTP would be open to anyone. It leaves an invalid configuration to the node's own checks.
func (o *serverOptions) lacksAuthentication() bool {
	security := daemon.SecurityConfig{File: o.Security.File}
	return o.Security.Files.ClientCA == "" && security.Check() == nil && !security.Authenticated()
}

// imageDefaults returns the flags of a single node in a container.
func imageDefaults(insecure bool) map[string]string {
	defaults := map[string]string{"node-id": "n1", "data": standaloneData, "http": "0.0.0.0:7300", "valkey": "0.0.0.0:6379"}
	if insecure {
		defaults["public-host"], defaults["flush-allowed"], defaults["push-allow"] = server.ContainerHosts, "true", image.Networks
	}
	return defaults
}

func setDefaults(flags *pflag.FlagSet, defaults map[string]string) (err error) {
	for name, value := range defaults {
		if !flags.Changed(name) {
			err = errors.Join(err, flags.Set(name, value))
		}
	}
	return err
}
