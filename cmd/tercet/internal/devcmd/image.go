package devcmd

import (
	"errors"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/container/image"
	"tercet.dev/tercet/cmd/tercet/internal/local"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/server"
)

// adaptDevToImage moves the data of `tercet dev` to the volume, and adds --insecure, which opens its ports.
func (a *app) adaptDevToImage(cmd *cobra.Command, o *devOptions) {
	o.data = image.Volume + "/dev"
	cmd.Flag("data").DefValue = o.data
	cmd.Flags().BoolVar(&o.exposed, "insecure", false, "listen on all of the container's addresses, without authentication")
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		switch {
		case o.exposed:
		case cmd.Flags().Changed("data"): // loopback is of use on the host's network, or in a pod
			a.Note("warning: the nodes listen on loopback, which no published port reaches\nhint: %s", image.InsecureHint)
		default:
			return cli.Usage(errors.New("the development cluster has no authentication\nhint: " + image.InsecureHint))
		}
		return nil
	}
}

// exposedArgs returns the arguments that open a node of `tercet dev` to published ports and other containers.
func (o *devOptions) exposedArgs(cluster *local.Options, node int) []string {
	if !o.exposed {
		return nil
	}
	args := []string{"--insecure", "--public-host", server.ContainerHosts, "--push-allow", image.Networks, "--http", fmt.Sprint("0.0.0.0:", cluster.HTTPPort+node)}
	if cluster.ValkeyPort != 0 {
		args = append(args, "--valkey", fmt.Sprint("0.0.0.0:", cluster.ValkeyPortOf(node)))
	}
	return args
}

// dockerExec returns the command that runs this program in this container.
func dockerExec() string {
	id, _ := os.Hostname() // by default, the container's ID
	return shell.Line("docker", "exec", id, "tercet")
}
