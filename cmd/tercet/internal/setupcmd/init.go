package setupcmd

import (
	"cmp"
	"errors"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
	"tercet.dev/tercet/cmd/tercet/internal/host/clusterdir"
)

func (a *app) initCommand() *cobra.Command {
	var o clusterdir.Options
	var own ownCertificates
	cmd := &cobra.Command{
		Use:   "init DIR HOST HOST HOST",
		Short: "Create the secrets of a new cluster, and a bundle for each host",
		Long: `Creates DIR with a CA, tokens, a key for backups, and a bundle for each of the nodes n1, n2 and n3. A HOST is the
DNS name or IP address at which clients and the other nodes reach it. The command contacts no host.

Pass each bundle to 'tercet setup' on its host, then run 'tercet cluster finish DIR'. Until then you can repeat
this command, also to correct an option, and it keeps its secrets.`,
		Example: cli.Examples(`
			tercet cluster init prod q1.example.com q2.example.com q3.example.com --valkey --backup s3://acme/tercet
			tercet cluster init prod 10.0.0.1 10.0.0.2 10.0.0.3 --backup /mnt/backups/tercet --tls-name queue.example.com
			tercet cluster init prod q1.example.com q2.example.com q3.example.com --tls-cert wildcard.crt --tls-key wildcard.key`),
		Args: cobra.ExactArgs(4),
		RunE: func(_ *cobra.Command, args []string) error {
			o.Hosts = args[1:]
			if err := errors.Join(o.TLS.UseFiles(own.certs, own.keys), a.completeBackup(&o)); err != nil {
				return cli.Usage(err)
			}
			if _, _, err := a.contextFor(args[0]); err != nil {
				return err
			}
			d, err := clusterdir.Init(args[0], o)
			if err != nil {
				return err
			}
			if d.State() != clusterdir.Founding {
				a.Note("the cluster of %s already exists; nothing was changed", d.Path(""))
				return nil
			}
			if d.Backup.Destination == "" {
				a.Note("warning: without --backup, each host keeps backups on its own disk, and they are lost with the hosts")
			}
			return a.printBundles(d, d.Nodes, "  "+finishLine(d))
		},
	}
	f := cmd.Flags()
	f.BoolVar(&o.Valkey, "valkey", false, "open the Valkey port, with TLS and a password")
	f.StringVar(&o.Backup.Destination, "backup", "", "`destination` of daily backups: s3://BUCKET/PREFIX, or a directory on the hosts (default: each host's disk)")
	f.UintVar(&o.Backup.Keep, "backup-keep", bundle.KeepDefault, "`number` of daily backups to keep")
	f.StringVar(&o.CredentialsFile, "backup-credentials", "", "`file` with the AWS access key that the hosts get (default: they use their role)")
	f.StringVar(&o.Backup.Region, "s3-region", "", "`region` of the bucket (default: AWS_REGION, or us-east-1)")
	f.StringVar(&o.Backup.Endpoint, "s3-endpoint", "", "`URL` of an S3-compatible server (default: AWS_ENDPOINT_URL_S3, AWS_ENDPOINT_URL, or AWS)")
	f.StringSliceVar(&o.TLS.Names, "tls-name", nil, "further `names` for every certificate, such as a load balancer's")
	f.StringVar(&o.CAFile, "tls-ca", "", "PEM `file` with the CAs of your own certificates (default: the system's)")
	own.register(f)
	return cmd
}

// completeBackup takes the bucket's location from the environment, but never credentials.
func (a *app) completeBackup(o *clusterdir.Options) error {
	b := &o.Backup
	if b.Keep == 0 {
		return errors.New("--backup-keep must be at least 1")
	}
	if !b.InS3() {
		if b.Region+b.Endpoint+o.CredentialsFile != "" {
			return errors.New("--backup-credentials, --s3-region and --s3-endpoint need --backup s3://BUCKET/PREFIX")
		}
		return nil
	}
	env := func(name string) string {
		value, _ := a.Getenv(name)
		return value
	}
	b.Region = cmp.Or(b.Region, env("AWS_REGION"), env("AWS_DEFAULT_REGION"))
	b.Endpoint = cmp.Or(b.Endpoint, env("AWS_ENDPOINT_URL_S3"), env("AWS_ENDPOINT_URL"))
	return nil
}
