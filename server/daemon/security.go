package daemon

import (
	"crypto/tls"
	"fmt"
	"os"
	"slices"
	"sync"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"go.yaml.in/yaml/v4"

	"tercet.dev/tercet/internal/input/problems"
	"tercet.dev/tercet/internal/input/userfile"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/certs"
)

// authSettings is what stands under the key auth of the configuration file.
type authSettings struct {
	Tokens []auth.Token  `yaml:"tokens"`
	OIDC   []auth.Issuer `yaml:"oidc"`
}

func readAuth(file string) (s authSettings, err error) {
	if file == "" {
		return s, nil
	}
	text, err := userfile.Read(file)
	if err != nil {
		return s, err
	}
	root, err := userfile.ParseYAML(file, text)
	if err != nil || root == nil {
		return s, err
	}
	var document struct {
		Auth authSettings         `yaml:"auth"`
		Rest map[string]yaml.Node `yaml:",inline"`
	}
	err = userfile.DecodeYAML(file, root, &document)
	return document.Auth, err
}

// SecurityConfig says how the HTTP and Valkey ports authenticate clients and encrypt connections.
type SecurityConfig struct {
	File  string // the file that auth is read from
	Files certs.Files
	// DropHeaders are further request headers that are not stored with messages.
	DropHeaders []string
	from        authSettings
	Alone       bool // no cluster keeps further tokens
	// LocalToken, if set, is an admin token beside those of File. It does not count as Authenticated.
	LocalToken string
}

// Check reads what the configuration file says of tokens, and checks that the flags fit together.
func (o *SecurityConfig) Check() error {
	var invalid problems.List
	from, err := readAuth(o.File)
	invalid.Add(err)
	o.from = from
	invalid.AddIf((o.Files.Cert == "") != (o.Files.Key == ""), "--tls-cert and --tls-key must be set together")
	invalid.AddIf(o.Files.ClientCA != "" && o.Files.Cert == "", "--tls-client-ca needs --tls-cert and --tls-key")
	invalid.AddIf(o.Files.ClientsOptional && o.Files.ClientCA == "", "--tls-client-optional needs --tls-client-ca")
	invalid.Wrap("--drop-header", server.CheckDropHeaders(o.DropHeaders))
	if _, err := auth.New(o.options()); err != nil {
		invalid.Addf("auth: %w", err)
	}
	return invalid.Err()
}

func (o *SecurityConfig) options() auth.Options {
	return auth.Options{Tokens: o.withLocalToken(o.from.Tokens), Issuers: o.from.OIDC, Stored: !o.Alone}
}

// Authenticated reports whether requests are asked who they come from whatever the cluster's own tokens are.
func (o *SecurityConfig) Authenticated() bool {
	return len(o.from.Tokens)+len(o.from.OIDC) > 0 || o.certified()
}

// certified reports whether every client has shown a certificate.
func (o *SecurityConfig) certified() bool { return o.Files.ClientCA != "" && !o.Files.ClientsOptional }

// Security is the authenticator and the TLS configuration of a running process.
type Security struct {
	Tokens *auth.Authenticator
	TLS    *tls.Config // nil without TLS
	stop   func()

	mu sync.Mutex
	// added are the tokens that outlast a reload.
	added []auth.Token
}

func (s *Security) addToken(t auth.Token) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.added = append(s.added, t)
	return s.Tokens.SetConfigured(append(s.Tokens.Configured(), t))
}

func (s *Security) setConfigured(tokens []auth.Token) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.Tokens.SetConfigured(slices.Concat(tokens, s.added))
}

// Open loads certificates and tokens, and loads them again whenever hangups delivers a signal.
func (o *SecurityConfig) Open(log hclog.Logger, registry prometheus.Registerer, hangups <-chan os.Signal) (*Security, error) {
	options := o.options()
	options.Logger = log.Named("auth")
	tokens, err := auth.New(options)
	if err != nil {
		return nil, SetupError{fmt.Errorf("auth: %w", err)}
	}
	s := &Security{Tokens: tokens}
	var reloader *certs.Reloader
	if o.Files.Cert != "" {
		if reloader, err = certs.New(o.Files, log.Named("tls")); err != nil {
			return nil, SetupError{fmt.Errorf("--tls-cert: %w", err)}
		}
		s.TLS = reloader.Config()
		registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "tercet_tls_certificate_expiry_timestamp_seconds",
			Help: "When the certificate of the HTTP address expires.",
		}, func() float64 { return float64(reloader.NotAfter().Unix()) }))
		registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "tercet_tls_certificate_lifetime_seconds",
			Help: "How long the certificate of the HTTP address is valid, from its start to its expiry.",
		}, func() float64 { return reloader.Lifetime().Seconds() }))
	}
	reportChanges := watchFixedSettings(o.File, log, registry)
	done := make(chan struct{})
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for {
			select {
			case <-hangups:
				o.reload(log, reloader, s)
				reportChanges()
			case <-done:
				return
			}
		}
	}()
	s.stop = func() { close(done); <-ended }
	return s, nil
}

// reload reads certificates and tokens again. What cannot be used changes nothing.
func (o *SecurityConfig) reload(log hclog.Logger, reloader *certs.Reloader, s *Security) {
	if reloader != nil {
		if err := reloader.Reload(); err != nil {
			log.Warn("SIGHUP: the certificates in use stay", "error", err)
		} else {
			log.Info("SIGHUP: certificates loaded", "expires", reloader.NotAfter().UTC())
		}
	}
	from, err := readAuth(o.File)
	if err == nil {
		err = s.setConfigured(o.withLocalToken(from.Tokens))
	}
	if err != nil {
		log.Warn("SIGHUP: the tokens of the configuration stay as they are", "error", err)
		return
	}
	log.Info("SIGHUP: tokens of the configuration loaded", "tokens", len(from.Tokens))
}

// Close stops reloading.
func (s *Security) Close() { s.stop() }
