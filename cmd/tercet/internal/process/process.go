// Package process holds what the long-running commands (server, gateway, bridge) share.
package process

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/signal"
	"syscall"
	"time"

	systemd "github.com/coreos/go-systemd/v22/daemon"
	"github.com/hashicorp/go-hclog"
	"github.com/spf13/pflag"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/compat/contact"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/repairlog"
	"tercet.dev/tercet/server/daemon"
	"tercet.dev/tercet/server/logging"
	"tercet.dev/tercet/wal"
)

// App is a cli.App that can have a log.
type App struct {
	*cli.App
	// Log is nil until OpenLog.
	Log *logging.Queue
}

// LogOptions are the flags of a log.
type LogOptions struct{ Format, Level string }

// Register adds the flags, with a default level.
func (o *LogOptions) Register(f *pflag.FlagSet, level string) {
	f.StringVar(&o.Format, "log-format", "text", "`format` of the log: text or json")
	f.StringVar(&o.Level, "log-level", level, "lowest `level` that is logged: trace, debug, info, warn or error")
}

// OpenLog returns the logger of a node or gateway, which keeps serving if the reader of stderr hangs or exits.
func (a *App) OpenLog(o LogOptions, node string) (hclog.Logger, error) {
	signal.Ignore(syscall.SIGPIPE)
	a.Log = logging.NewQueue(os.Stderr)
	if a.Err == os.Stderr {
		a.Err = a.Log // for the error at exit
	}
	log, err := o.NewLogger(a.Log)
	if err != nil {
		return nil, err
	}
	if o.Format == "json" && node != "" {
		log = log.With("node", node)
	}
	a.Log.ReportTo(log)
	return log, nil
}

// NewLogger returns a logger that writes to out.
func (o *LogOptions) NewLogger(out io.Writer) (hclog.Logger, error) {
	level := hclog.LevelFromString(o.Level)
	if level == hclog.NoLevel {
		return nil, fmt.Errorf("--log-level %q: want trace, debug, info, warn or error", o.Level)
	}
	if o.Format != "text" && o.Format != "json" {
		return nil, fmt.Errorf("--log-format %q: want text or json", o.Format)
	}
	return logging.New(&hclog.LoggerOptions{
		Name: "tercet", Level: level, Output: out, JSONFormat: o.Format == "json",
		TimeFormat: "2006-01-02T15:04:05.000Z07:00", TimeFn: func() time.Time { return time.Now().UTC() },
	}), nil
}

// FromDaemon gives its exit code to an error that keeps a process from starting, or stops it. A supervisor does not restart
// after ExitPrecondition, so that is only for what an operator has to repair.
func FromDaemon(err error) error {
	switch {
	case errors.Is(err, syscall.EADDRNOTAVAIL), errors.As(err, new(*net.DNSError)): // at boot, the network may not be up yet
		return cli.WithExit(cli.ExitUnavailable, err)
	case errors.Is(err, repairlog.ErrWaiting):
		return cli.WithExit(cli.ExitUnavailable, err)
	case errors.As(err, new(daemon.SetupError)), errors.As(err, new(*raft.StartError)),
		errors.As(err, new(*engine.CorruptError)), errors.Is(err, wal.ErrCorrupt):
		return cli.WithExit(cli.ExitPrecondition, err)
	case cli.ExitCode(err) == cli.ExitOutcomeUnknown: // which is about a client's request
		return cli.WithExit(cli.ExitFailure, err)
	}
	return err
}

// NotifyHangup delivers SIGHUP until stop is called.
func NotifyHangup() (hangups <-chan os.Signal, stop func()) {
	c := make(chan os.Signal, 1)
	signal.Notify(c, syscall.SIGHUP)
	return c, func() { signal.Stop(c) }
}

// ErrStopped is the cause of a context that a signal ended.
var ErrStopped = errors.New("stopped by a signal")

// UntilSignal returns a context that a first signal ends; a second one ends the process.
func (a *App) UntilSignal(ctx context.Context, log hclog.Logger) (context.Context, func()) {
	ctx, stop := context.WithCancelCause(ctx)
	ended := make(chan struct{})
	go func() {
		select {
		case s := <-a.Signals:
			log.Info("stopping", "signal", s)
			stop(ErrStopped)
		case <-ended:
			return
		}
		select {
		case s := <-a.Signals:
			log.Warn("stopping at once", "signal", s)
			os.Exit(cli.ExitFailure)
		case <-ended:
		}
	}()
	return ctx, func() {
		close(ended)
		stop(nil)
	}
}

// RegisterSecurity registers the flags for TLS and for headers that are not stored.
func RegisterSecurity(f *pflag.FlagSet, o *daemon.SecurityConfig) {
	f.StringSliceVar(&o.DropHeaders, "drop-header", nil, "header `names` or PREFIX* never to store with a message, in addition to the built-in list of credential headers")
	f.StringVar(&o.Files.Cert, "tls-cert", "", "PEM `file` with the certificate of the HTTP and Valkey ports; reloaded on change and on SIGHUP")
	f.StringVar(&o.Files.Key, "tls-key", "", "PEM `file` with the certificate's private key")
	f.StringVar(&o.Files.ClientCA, "tls-client-ca", "", "PEM `file` of CAs; clients must then present a certificate signed by one of them")
	f.BoolVar(&o.Files.ClientsOptional, "tls-client-optional", false, "also accept clients that have a token or password but no certificate; needs --tls-client-ca")
}

// RegisterContact registers the flags of the contact-form template's routes, on nodes and gateways alike.
func RegisterContact(f *pflag.FlagSet, o *contact.Options) {
	f.StringVar(&o.Stream, "contact-stream", "contact-messages", "`stream` behind /api/messages/…, the contact-form template's routes")
	f.StringVar(&o.Group, "contact-group", "contact-processors", "consumer `group` of that stream")
	f.StringSliceVar(&o.Fields, "contact-fields", []string{"name", "email", "message"}, "`fields` of the form, all of which are required")
	f.DurationVar(&o.Timeout, "contact-timeout", time.Minute, "how long a consumer may hold a message of that stream")
}

// NotifySystemd reports the process's state to a supervisor that set NOTIFY_SOCKET.
func NotifySystemd(state string) {
	_, _ = systemd.SdNotify(false, state) // an unreachable supervisor is no reason to fail
}

// Stopped is the error of something that ran under ctx: none if it was the user who ended it.
func Stopped(ctx context.Context, err error) error {
	if err != nil && errors.Is(context.Cause(ctx), ErrStopped) {
		return nil
	}
	return err
}
