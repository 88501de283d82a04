package connectcmd

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
	"tercet.dev/tercet/compat/connector"
)

const valkeyPort = bundle.ValkeyPort

// usesTLS has the schemes of --nodes and --server.
var usesTLS = map[string]bool{"redis": false, "rediss": true, "valkey": false, "valkeys": true, "http": false, "https": true}

// chooseNodes returns the addresses of --nodes, or else those that follow from the servers' URLs. secured may be nil.
func chooseNodes(nodes, servers []string, secured *tls.Config) (o connector.Options, _ error) {
	flag, given := "--nodes", nodes
	if len(nodes) == 0 {
		flag, given = "--server", servers
	}
	if len(given) == 0 {
		return o, errors.New("name the cluster with --context, --server or --nodes")
	}
	for i, text := range given {
		addr, wantsTLS, err := parseNode(text, secured != nil)
		switch {
		case err != nil:
			return o, fmt.Errorf("%s: address %d %w", flag, i+1, err) // the text may have a password
		case i > 0 && wantsTLS != (o.TLS != nil):
			return o, fmt.Errorf("%s: only some addresses use TLS", flag)
		case slices.Contains(o.Nodes, addr):
			return o, fmt.Errorf("%s: two nodes would be at %s; list their Valkey ports in --nodes", flag, addr)
		case wantsTLS:
			o.TLS = cmp.Or(secured, &tls.Config{MinVersion: tls.VersionTLS12})
		}
		o.Nodes = append(o.Nodes, addr)
	}
	return o, nil
}

// parseNode reads one address. Without a scheme, it uses TLS if there is a CA or a certificate.
func parseNode(text string, secured bool) (addr string, wantsTLS bool, _ error) {
	if !strings.Contains(text, "://") {
		text = "redis://" + text
		if secured {
			text = strings.Replace(text, "redis", "rediss", 1)
		}
	}
	u, err := url.Parse(text)
	if err != nil || u.Hostname() == "" {
		return "", false, errors.New("is not HOST:PORT or rediss://HOST:PORT")
	}
	wantsTLS, known := usesTLS[u.Scheme]
	port := cmp.Or(u.Port(), valkeyPort)
	switch n, _ := strconv.Atoi(port); {
	case !known:
		return "", false, errors.New("has an unknown scheme: use redis:// or rediss://")
	case n < 1 || n > 65535:
		return "", false, errors.New("has no port from 1 to 65535")
	case strings.HasPrefix(u.Scheme, "http"):
		port = valkeyPort
	case u.User != nil || strings.Trim(u.Path, "/") != "":
		return "", false, errors.New("has a login or a database, which belong in the application's URL")
	}
	return net.JoinHostPort(u.Hostname(), port), wantsTLS, nil
}
