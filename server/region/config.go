package region

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"tercet.dev/tercet/internal/input/problems"
	"tercet.dev/tercet/internal/input/userfile"
	"tercet.dev/tercet/server/certs"
	"tercet.dev/tercet/server/wire"
)

// DefaultQuota is the default of Config.Quota.
const DefaultQuota = 1 << 30

// neighboursMax leaves half of the tables of documents to others: each neighbour has one.
const neighboursMax = 32

// code is the form of region that the Vercel SDK accepts; it responds 500 to pushes that name another.
var code = regexp.MustCompile(`^[a-z]{2,5}[0-9]{1,2}$`)

// CheckCode validates the name of a region.
func CheckCode(region string) error {
	if !code.MatchString(region) {
		return fmt.Errorf("%q: want two to five letters and one or two digits, as in iad1", region)
	}
	return nil
}

// Config holds the failover flags of a node. The items of its lists have the form REGION=VALUE.
type Config struct {
	// URLs are the nodes of the neighbours, in the order of preference for a handover.
	URLs []string
	// TokenFiles and CAFiles have at most one item per neighbour.
	TokenFiles, CAFiles []string
	// CertFile and KeyFile are the client certificate presented to all neighbours.
	CertFile, KeyFile string
	// Quota bounds the deferred bytes stored for one neighbour. 0 is DefaultQuota.
	Quota int64
	// Residency is wire.ResidencyFailover (also if empty) or wire.ResidencyStrict.
	Residency string
}

// Remote is how a neighbour is reached.
type Remote struct {
	Region string
	URLs   []string
	Token  string
	TLS    *tls.Config

	tokenFile, caFile string
}

// Check validates the flags of a node in the region local. It reads no file.
func (c *Config) Check(local string, insecure bool) error {
	_, err := c.parse(local, insecure)
	return err
}

func (c *Config) parse(local string, insecure bool) ([]*Remote, error) {
	var invalid problems.List
	var remotes []*Remote
	find := func(region string) *Remote {
		if i := slices.IndexFunc(remotes, func(r *Remote) bool { return r.Region == region }); i >= 0 {
			return remotes[i]
		}
		return nil
	}
	for _, item := range c.URLs {
		region, address, ok := cutItem(item)
		if !ok {
			invalid.Addf("--neighbour %q: want REGION=URL for each node, as in cle1=https://n1.cle1.example.com:7300", item)
			continue
		}
		base, err := parseURL(address, insecure)
		if err = cmp.Or(CheckCode(region), err); err != nil {
			invalid.Addf("--neighbour: %w", err)
			continue
		}
		if region == local {
			invalid.Addf("--neighbour: %s is this cluster's own --region", region)
			continue
		}
		r := find(region)
		if r == nil {
			r = &Remote{Region: region}
			remotes = append(remotes, r)
		}
		if !slices.Contains(r.URLs, base) {
			r.URLs = append(r.URLs, base)
		}
	}
	invalid.AddIf(len(remotes) > neighboursMax, "--neighbour names %d regions; the limit is %d", len(remotes), neighboursMax)
	assign := func(flag string, items []string, field func(*Remote) *string) {
		for _, item := range items {
			region, file, ok := cutItem(item)
			switch r := find(region); {
			case !ok:
				invalid.Addf("%s: want REGION=FILE", flag) // the value may be a token pasted by mistake
			case r == nil:
				invalid.Addf("%s: %q is not a region of --neighbour", flag, region)
			case *field(r) != "":
				invalid.Addf("%s: %s is listed twice", flag, region)
			default:
				*field(r) = file
			}
		}
	}
	assign("--neighbour-token-file", c.TokenFiles, func(r *Remote) *string { return &r.tokenFile })
	assign("--neighbour-ca", c.CAFiles, func(r *Remote) *string { return &r.caFile })
	invalid.AddIf((c.CertFile == "") != (c.KeyFile == ""), "--neighbour-cert and --neighbour-key must be set together")
	if _, ok := ParseResidency(c.Residency); !ok {
		invalid.Addf("--residency %q: want failover or strict", c.Residency)
	}
	return remotes, invalid.Err()
}

func cutItem(item string) (region, value string, ok bool) {
	region, value, _ = strings.Cut(item, "=")
	region, value = strings.TrimSpace(region), strings.TrimSpace(value)
	return region, value, region != "" && value != ""
}

// apiPath matches the start of a route of the node. Any other path may be the prefix of a proxy.
var apiPath = regexp.MustCompile(`/(regions/[^/]+|api/v3|v1)(/|$)`)

// parseURL returns a base URL without a final slash.
func parseURL(address string, insecure bool) (string, error) {
	u, err := url.Parse(address)
	switch {
	case err == nil && u.User != nil:
		return "", fmt.Errorf("%q: put the token into --neighbour-token-file, not into the URL", u.Redacted())
	case err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" || u.RawQuery != "" || u.Fragment != "":
		return "", fmt.Errorf("%q: want an http or https URL", address)
	}
	if api := apiPath.FindStringIndex(u.Path); api != nil {
		u.Path = u.Path[:api[0]]
		return "", fmt.Errorf("%q: give the node's base URL, %s", address, u)
	}
	ip, _ := netip.ParseAddr(u.Hostname())
	if u.Scheme == "http" && !insecure && !ip.IsLoopback() && u.Hostname() != "localhost" {
		return "", fmt.Errorf("%q: tokens and messages would cross the network in clear text; use https, or pass --insecure", address)
	}
	return strings.TrimRight(u.String(), "/"), nil
}

// Load returns the neighbours with their tokens and certificates.
func (c *Config) Load(local string, insecure bool) ([]*Remote, error) {
	remotes, err := c.parse(local, insecure)
	if err != nil {
		return nil, err
	}
	var own []tls.Certificate
	if c.CertFile != "" {
		pair, err := userfile.KeyPair(c.CertFile, c.KeyFile)
		if err != nil {
			return nil, fmt.Errorf("--neighbour-cert: %w", err)
		}
		own = append(own, pair)
	}
	for _, r := range remotes {
		r.TLS = &tls.Config{MinVersion: tls.VersionTLS12, Certificates: own}
		if r.caFile != "" {
			if r.TLS.RootCAs, err = certs.Pool(r.caFile); err != nil {
				return nil, fmt.Errorf("--neighbour-ca: %w", err)
			}
		}
		if r.tokenFile != "" {
			if r.Token, err = userfile.Secret(r.tokenFile); err != nil {
				return nil, fmt.Errorf("--neighbour-token-file: %w", err)
			}
		}
	}
	return remotes, nil
}

// ParseResidency reads a residency. The empty string is failover.
func ParseResidency(text string) (strict, ok bool) {
	return text == wire.ResidencyStrict, text == "" || text == wire.ResidencyStrict || text == wire.ResidencyFailover
}

func residency(strict bool) string {
	if strict {
		return wire.ResidencyStrict
	}
	return wire.ResidencyFailover
}
