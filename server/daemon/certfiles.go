package daemon

import (
	"crypto/x509"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"tercet.dev/tercet/internal/input/userfile"
	"tercet.dev/tercet/server/certs"
	"tercet.dev/tercet/server/nodecert"
)

// A certificateFile is a chain with its key, or without a key a list of CAs.
type certificateFile struct {
	setting, path, key string
	// verify, if set, is a further check of the chain.
	verify func(chain []*x509.Certificate) error
}

// certificateFiles reads a node's certificates at each scrape. The node keeps those that it has loaded, so a bad
// renewal would otherwise show only at the next start.
type certificateFiles []certificateFile

func (o *Config) certificateFiles() certificateFiles {
	files := certificateFiles{
		{setting: "tls-cert", path: o.Security.Files.Cert, key: o.Security.Files.Key},
		{setting: "tls-client-ca", path: o.Security.Files.ClientCA},
		{setting: "peer-tls-cert", path: o.PeerTLS.Cert, key: o.PeerTLS.Key, verify: o.verifyPeerCertificate},
		{setting: "peer-tls-ca", path: o.PeerTLS.CA},
		{setting: "neighbour-cert", path: o.Failover.CertFile, key: o.Failover.KeyFile},
		{setting: "upstream-ca", path: o.Valkey.UpstreamCA},
	}
	for _, item := range o.Failover.CAFiles {
		region, path, _ := strings.Cut(item, "=")
		files = append(files, certificateFile{setting: "neighbour-ca " + region, path: path})
	}
	if o.ownCertificates() {
		path := nodecert.File(o.Data)
		files = append(files, certificateFile{setting: "data", path: path, key: path})
	}
	return slices.DeleteFunc(files, func(f certificateFile) bool { return f.path == "" || isPipe(f.path) || isPipe(f.key) })
}

// isPipe reports whether a path exists and may not be readable a second time.
func isPipe(path string) bool {
	info, err := os.Stat(path)
	return err == nil && !info.Mode().IsRegular()
}

// verifyPeerCertificate checks the node's certificate as the other nodes do.
func (o *Config) verifyPeerCertificate(chain []*x509.Certificate) error {
	if !slices.Contains(chain[0].DNSNames, o.NodeID) {
		return fmt.Errorf("its DNS names lack the node ID %s", o.NodeID)
	}
	roots, err := certs.Pool(o.PeerTLS.CA)
	if err != nil {
		return err
	}
	return certs.Verify(chain, roots, x509.ExtKeyUsageAny)
}

// read returns when the file stops being of use: with the first certificate of a chain, or with the last CA of a list.
func (f certificateFile) read() (expiry time.Time, _ error) {
	all, err := certs.Read(f.path)
	if err != nil {
		return expiry, err
	}
	byExpiry := func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }
	if f.key == "" {
		return slices.MaxFunc(all, byExpiry).NotAfter, nil
	}
	if _, err := userfile.KeyPair(f.path, f.key); err != nil {
		return expiry, err
	}
	if start := all[0].NotBefore; time.Now().Before(start) {
		return expiry, fmt.Errorf("it is not valid before %s", start.UTC().Format(time.RFC3339))
	}
	if f.verify != nil {
		err = f.verify(all)
	}
	return slices.MinFunc(all, byExpiry).NotAfter, err
}

var (
	certificateExpiry = prometheus.NewDesc("tercet_certificate_file_expiry_timestamp_seconds",
		"When the certificate that is now in a setting's file expires.", []string{"setting"}, nil)
	certificateUnusable = prometheus.NewDesc("tercet_certificate_file_unusable",
		"1 while the certificate or key in a setting's file cannot be used.", []string{"setting", "error"}, nil)
)

// Describe implements prometheus.Collector.
func (certificateFiles) Describe(out chan<- *prometheus.Desc) {
	out <- certificateExpiry
	out <- certificateUnusable
}

// Collect implements prometheus.Collector.
func (files certificateFiles) Collect(out chan<- prometheus.Metric) {
	for _, f := range files {
		expiry, err := f.read()
		if !expiry.IsZero() {
			out <- prometheus.MustNewConstMetric(certificateExpiry, prometheus.GaugeValue, float64(expiry.Unix()), f.setting)
		}
		if err != nil {
			// The time in an error of package x509 would start a new series at each scrape.
			text, _, _ := strings.Cut(strings.ToValidUTF8(err.Error(), "?"), ": current time")
			out <- prometheus.MustNewConstMetric(certificateUnusable, prometheus.GaugeValue, 1, f.setting, text)
		}
	}
}
