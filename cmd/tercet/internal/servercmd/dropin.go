package servercmd

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/container/containernode"
	"tercet.dev/tercet/cmd/tercet/internal/container/dropin"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/daemon"
)

// dropInOptions are the settings of a node that runs in place of valkey-server.
type dropInOptions struct {
	serverOptions
	flags    *pflag.FlagSet
	given    dropin.Options
	env      dropin.Environment
	warnings []string
}

// dropInCommand returns what valkey-server and redis-server run in the Dockerfile's target "valkey".
func (a *app) dropInCommand() *cobra.Command {
	var o dropInOptions
	cmd := a.serverCommand(&o.serverOptions)
	cmd.Use, cmd.Short = "valkey-server [FILE]", "Run one node with the options of valkey-server"
	cmd.Long = `Runs a cluster of one, with Valkey on port 6379 and the data in /data/tercet. Without --requirepass, it
accepts clients with loopback and private addresses. HTTP (port 7300) needs a token, which the CLI in this
container finds by itself. It stays on loopback unless you set TERCET_HTTP=0.0.0.0:7300.

It obeys requirepass, user, port, bind, dir, include, loglevel and notify-keyspace-events, as options or in a
configuration file. Directives for persistence, eviction and tuning have no effect. The settings of
"tercet server" come from the environment.`
	cmd.Example = cli.Examples(`
		valkey-server --appendonly yes --requirepass PASSWORD
		valkey-server /etc/valkey.conf --port 6380`)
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
		o.flags, o.env = cmd.Flags(), dropin.ParseEnvironment(os.Environ())
		data := o.Data
		if err := o.adopt(args); err != nil {
			return cli.Usage(err)
		}
		file, err := o.openVolume(data)
		if err != nil {
			return cli.WithExit(cli.ExitPrecondition, err)
		}
		defer file.Close()
		o.ready = func(log hclog.Logger) {
			for _, warning := range append(o.warnings, o.given.Notice()) {
				if warning != "" {
					log.Warn(warning)
				}
			}
			fmt.Fprintln(a.Out, "* Ready to accept connections tcp") // Testcontainers waits for Valkey's words
		}
		return serve(cmd, nil)
	}
	return cmd
}

// adopt lays the arguments of valkey-server over the settings from the environment.
func (o *dropInOptions) adopt(args []string) (err error) {
	if o.given, err = dropin.Parse(args); err != nil {
		return err
	}
	if err := o.adoptPassword(); err != nil {
		return err
	}
	defaults := imageDefaults(o.Insecure)
	if !o.Insecure {
		o.guardOtherPorts(defaults)
		if !o.flags.Changed("flush-databases") && !o.env.DisablesFlushes() {
			defaults["flush-allowed"] = "true"
		}
	}
	if err := setDefaults(o.flags, defaults); err != nil {
		return err
	}
	addrs, err := o.given.Addresses(o.Valkey.Addr)
	if err != nil {
		return err
	}
	o.Valkey.Addr, o.Valkey.MoreAddrs, o.Valkey.KeyEvents = addrs[0], addrs[1:], o.given.KeyEvents
	o.Container.ValkeyImage = true
	o.log.Level = cmp.Or(o.given.LogLevel, o.log.Level)
	return nil
}

func (o *dropInOptions) adoptPassword() error {
	password, acl := o.given.Password, o.Valkey.ACL
	switch {
	case acl != "" && password != "":
		return errors.New("--requirepass and TERCET_VALKEY_ACL exclude each other: put the password into the ACL file")
	case o.given.Users != nil && password == "":
		return errors.New("the directive user needs requirepass, for the user default\n" +
			"hint: add --requirepass PASSWORD; or put all users into an ACL file, and set TERCET_VALKEY_ACL to its path")
	case acl != "":
	case password != "" || o.Insecure:
		o.Valkey.Password = &password
	case o.httpAuthenticates():
		return errors.New("no password is set, so the Valkey port would bypass the authentication of HTTP\nhint: add --requirepass PASSWORD")
	default:
		warning, err := o.given.AllowNoPassword(o.env)
		o.warnings = append(o.warnings, warning)
		o.Valkey.Passwordless, o.Valkey.PrivateNetworks = true, !o.given.Protected
		return err
	}
	authenticated := password != "" || acl != ""
	for _, doubt := range o.given.Doubts(o.env, authenticated) {
		o.warnings = append(o.warnings, doubt.Error())
	}
	if authenticated && o.Insecure && !o.httpAuthenticates() {
		o.warnings = append(o.warnings, "TERCET_INSECURE opens HTTP to everyone, which bypasses the password; remove it unless you need that")
	}
	return nil
}

// writeUsers gives the node the users of the directives as an ACL file. They are not stored, so a user ends with its directive.
func (o *dropInOptions) writeUsers(data string) error {
	if o.given.Users == nil {
		return nil
	}
	o.Valkey.ACL = filepath.Join(data, "user-directives.acl")
	users := o.given.ACL()
	if found, _ := os.ReadFile(o.Valkey.ACL); string(found) == users { // a full disk must not prevent a restart
		return nil
	}
	return os.WriteFile(o.Valkey.ACL, []byte(users), 0o600)
}

// httpAuthenticates reports whether the user has configured tokens, an issuer or mandatory client certificates.
func (o *dropInOptions) httpAuthenticates() bool {
	security := daemon.SecurityConfig{File: o.Security.File, Files: o.Security.Files}
	return security.Check() == nil && security.Authenticated()
}

// guardOtherPorts keeps the other ports from bypassing the password. Loopback does not, since a sidecar shares it.
func (o *dropInOptions) guardOtherPorts(defaults map[string]string) {
	if o.lacksAuthentication() {
		delete(defaults, "http")
		o.Container.AnyHTTPPort = !o.flags.Changed("http")
	}
	if !o.httpAuthenticates() {
		o.Security.LocalToken = auth.NewSecret()
	}
	o.Container.NoPeers = !slices.ContainsFunc([]string{"peer", "peers", "join", "peer-token", "peer-tls-cert"}, o.flags.Changed)
}

// openVolume prepares the data directory, and the file through which the CLI finds the node. data is the value of TERCET_DATA.
func (o *dropInOptions) openVolume(data string) (*containernode.File, error) {
	volume, err := dropin.FindVolume(&o.given, data, dropin.ReadMounts())
	if err != nil {
		return nil, err
	}
	if _, err := os.Stat(standaloneData); err == nil && volume.Data != standaloneData && !raft.Belongs(volume.Data) {
		return nil, fmt.Errorf("%s holds the data of Tercet's default image, and this one would start empty in %s\n"+
			"hint: use that image; or run this one as user 65532, with TERCET_DATA=%[1]s", standaloneData, volume.Data)
	}
	volume.WarnOfLoss()
	err = volume.Open(o.files())
	if err == nil {
		err = errors.Join(o.flags.Set("data", volume.Data), o.writeUsers(volume.Data))
	}
	if err != nil {
		return nil, err
	}
	o.warnings = append(o.warnings, volume.Warnings...)
	file, err := containernode.Create(volume.Data)
	o.Container.Listening = func(addr string) {
		if err := file.Publish(containernode.Node{URL: o.localURL(addr), Token: o.Security.LocalToken}); err != nil {
			o.Logger.Warn("the CLI in this container cannot find the node's token yet; retrying", "error", err)
		}
	}
	return file, err
}

// files returns those that the node reads after it has changed its user.
func (o *dropInOptions) files() []string {
	security, peers := &o.Security, &o.PeerTLS
	files := []string{security.File, security.Files.Cert, security.Files.Key, security.Files.ClientCA, o.Valkey.ACL, peers.Cert, peers.Key, peers.CA}
	for _, entry := range slices.Concat(o.Failover.TokenFiles, o.Failover.CAFiles) {
		_, file, _ := strings.Cut(entry, "=")
		files = append(files, file)
	}
	return append(files, o.Failover.CertFile, o.Failover.KeyFile)
}

// localURL returns the URL at which the CLI in this container reaches an HTTP address.
func (o *dropInOptions) localURL(addr string) string {
	if host, port, _ := net.SplitHostPort(addr); net.ParseIP(host).IsUnspecified() {
		addr = net.JoinHostPort("127.0.0.1", port)
	}
	if o.Security.Files.Cert != "" {
		return "https://" + addr
	}
	return "http://" + addr
}
