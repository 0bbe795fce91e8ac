"""The password provider `ldap`, for LDAP servers and Active Directory.

Of Rivven it imports only `rivven.plugins`, as an installed plug-in would. It needs the extra `ldap`.
"""
