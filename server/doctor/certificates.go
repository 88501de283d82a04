package doctor

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"
)

// loadedCertificates are those that a node presents, with the settings that they come from.
var loadedCertificates = []struct{ kind, setting, metric string }{
	{"TLS", "tls-cert", "tercet_tls_certificate_expiry_timestamp_seconds"},
	{"peer", "data", "tercet_peer_certificate_expiry_timestamp_seconds"},
}

func renewalFix(setting string) string {
	switch setting {
	case "tls-cert":
		return "run `tercet cluster renew DIR`, or replace the files of --tls-cert and --tls-key; the node reloads them"
	case "data":
		return "see the node's log for why renewal fails; with your own CA, replace the files of --peer-tls-cert and --peer-tls-key"
	case "tls-client-ca", "peer-tls-cert", "peer-tls-ca":
		return "replace the file of --" + setting + "; the node reloads it"
	}
	return "replace the file of --" + setting + ", and restart the node"
}

// warningPeriod is how long before its expiry a certificate gets a warning. ACME clients renew one with a third of its lifetime left,
// so a quarter means that they have failed. A lifetime of 0 is unknown.
func warningPeriod(lifetime time.Duration) time.Duration {
	return min(expiryWarning, cmp.Or(lifetime/4, expiryWarning))
}

func checkCertificates(f *Facts, report report) string {
	var first time.Time
	var firstSubject string
	lifetimes := map[float64]time.Duration{} // by the time of expiry
	checkExpiry := func(subject, setting string, at float64) {
		expiry := time.Unix(int64(at), 0).UTC()
		if first.IsZero() || expiry.Before(first) {
			first, firstSubject = expiry, subject
		}
		switch left := expiry.Sub(f.Time); {
		case left <= 0:
			report(Failure, subject+" expired on "+expiry.Format(time.DateOnly), renewalFix(setting))
		case left < warningPeriod(lifetimes[at]):
			report(Warning, subject+" expires on "+expiry.Format(time.DateOnly), renewalFix(setting))
		}
	}
	for _, n := range f.Nodes {
		if seconds, ok := n.Metrics.gauge("tercet_tls_certificate_lifetime_seconds"); ok {
			at, _ := n.Metrics.gauge("tercet_tls_certificate_expiry_timestamp_seconds")
			lifetimes[at] = time.Duration(seconds) * time.Second
		}
		loaded := map[string]float64{}
		for _, c := range loadedCertificates {
			if at, ok := n.Metrics.gauge(c.metric); ok {
				loaded[c.setting] = at
				checkExpiry(fmt.Sprintf("the %s certificate of %s", c.kind, n.ID), c.setting, at)
			}
		}
		for _, s := range n.Metrics.series("tercet_certificate_file_expiry_timestamp_seconds") {
			if setting, at := labelOf(s, "setting"), s.GetGauge().GetValue(); at != loaded[setting] {
				checkExpiry(fmt.Sprintf("a certificate in --%s of %s", setting, n.ID), setting, at)
			}
		}
		for _, s := range n.Metrics.series("tercet_certificate_file_unusable") {
			setting := labelOf(s, "setting")
			fix := "correct the files before the node restarts: its user must be able to read them, and a key must match its certificate"
			if setting == "data" {
				fix = "let the node's user read the file; if it is lost or damaged, `tercet cluster authority rotate` writes a new one"
			}
			report(Failure, fmt.Sprintf("%s cannot use the certificate in --%s: %s", n.ID, setting, labelOf(s, "error")), fix)
		}
	}
	checkHandshakes(f, report)
	if first.IsZero() {
		return "none in use"
	}
	return "valid until " + first.Format(time.DateOnly) + " (" + firstSubject + " expires first)"
}

// checkHandshakes reports the certificates that this machine rejects, whose nodes' metrics it therefore cannot read.
func checkHandshakes(f *Facts, report report) {
	for _, url := range slices.Sorted(maps.Keys(f.FailedURLs)) {
		rejected, ok := errors.AsType[*tls.CertificateVerificationError](f.FailedURLs[url])
		// Behind a proxy, clients never see the name and the CA of a node's own certificate.
		if ok && (slices.Contains(f.givenURLs, url) || errors.As(rejected, new(x509.CertificateInvalidError))) {
			report(Failure, fmt.Sprintf("clients reject the certificate of %s: %v", url, rejected.Err), renewalFix("tls-cert"))
		}
	}
}
