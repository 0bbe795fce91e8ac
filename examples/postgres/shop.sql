-- A table of customers, and the user with which the source reads it. Choose another password.
create table customers (
    id bigint primary key,
    name text not null,
    email text,
    ssn text,
    credit_card text
);
insert into customers values (1, 'Ann', 'ann@example.com', '078-05-1120', '4111-1111-1111-1111');

create user rivven with replication password 'change me';
grant select on customers to rivven;
create publication customers for table customers;
