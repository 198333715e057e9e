"""The permanent console: the process that `swarmd` runs behind each proxy, and its logins.

It stores nothing and has no rights of its own. A browser's cookie is the token of its session, for which the managers issue
a certificate of that user. So any console can serve any browser.

* `gate`: checks each request, and passes it to a login or to the pages of its session
* `login`, `login_pages`: by link, invitation or identity provider; and the logout
* `site_login`: carries a login to a route with the option `login`
* `sessions`: the certificate and the pages of each session in use
* `managers`: where calls go
* `browsers`: cookies, origins, redirects and the limit of attempts
"""
