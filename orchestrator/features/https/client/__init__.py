"""The leader's child process that calls ACME authorities, DNS servers and DNS providers.

It reads an `AcmeJob` from its standard input and writes `AcmeResults`. All calls block. The manager never imports this package.

certbot's `acme` and Lexicon are maintained and pure Python, but they block and would stay in the manager's memory.
"""
