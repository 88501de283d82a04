package preview

import (
	"fmt"
	"regexp"
)

// ownClusterVariable is "true" in a preview that shares no cluster with production.
const ownClusterVariable = "TERCET_OWN_CLUSTER"

// platformSigns are the variables by which Vercel, Netlify, Render, Railway and Heroku mark a preview, with a pattern of their values.
var platformSigns = [][2]string{
	{"VERCEL_ENV", `^preview$`},
	{"CONTEXT", `^(deploy-preview|branch-deploy)$`},
	{"IS_PULL_REQUEST", `^true$`},
	{"RAILWAY_ENVIRONMENT_NAME", `(^|-)pr-\d+$`},
	{"HEROKU_PR_NUMBER", `^\d+$`},
}

// CheckUnnamed returns an error if an environment without Variable is a preview's, which would use production's topics.
func CheckUnnamed(getenv func(string) (string, bool)) error {
	if own, _ := getenv(ownClusterVariable); own == "true" {
		return nil
	}
	for _, sign := range platformSigns {
		if value, _ := getenv(sign[0]); value != "" && regexp.MustCompile(sign[1]).MatchString(value) {
			return fmt.Errorf("%s is %s, and this preview would use production's topics: set %s to a name for it, or %s=true if production has another cluster",
				sign[0], value, Variable, ownClusterVariable)
		}
	}
	return nil
}
